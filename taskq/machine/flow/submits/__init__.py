"""Submits with terms: unique keys, conflicts, debounce and webhooks."""
