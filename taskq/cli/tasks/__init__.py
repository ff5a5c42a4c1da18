"""Finds and shows tasks, and acts on them."""
