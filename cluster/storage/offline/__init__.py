"""Inspects, repairs and restores the data folder of a stopped node."""
