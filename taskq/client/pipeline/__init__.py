"""Submits that return at once, and are on disk when their `with` block ends."""
