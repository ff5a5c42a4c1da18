"""Runs a worker; lists and stops the workers of a cluster."""
