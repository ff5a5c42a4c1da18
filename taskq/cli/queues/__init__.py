"""Queues and maps, and the counts of what they hold."""
