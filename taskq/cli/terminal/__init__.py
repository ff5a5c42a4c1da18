"""Formats the output of commands: tables, JSON, progress bars and quantities."""
