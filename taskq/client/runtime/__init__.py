"""Adapts the client to its process, including threads, greenlets, forks and running tasks."""
