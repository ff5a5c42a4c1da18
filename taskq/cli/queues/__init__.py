"""Commands that manage queues and key-value maps, and show statistics."""
