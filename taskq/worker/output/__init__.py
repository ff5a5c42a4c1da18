"""Collects the output, progress and log lines of running tasks, and sends them to the cluster."""
