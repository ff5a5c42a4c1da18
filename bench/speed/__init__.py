"""Loads of a cluster that is in use, measured in turns with another version of taskq."""
