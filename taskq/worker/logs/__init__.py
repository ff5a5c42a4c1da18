"""Handles the log records and the standard streams of a worker and its tasks."""
