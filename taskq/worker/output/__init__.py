"""Gathers the output, progress and kept log lines of runs, and sends them to the cluster."""
