"""Stores tasks, together with their leases, indexes and counts."""
