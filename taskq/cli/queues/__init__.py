"""Queues, and the counts of their tasks."""
