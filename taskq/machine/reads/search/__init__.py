"""Searching and counting tasks with a filter."""
