"""Reads what a task tells while it runs: its output, its progress and its log."""
