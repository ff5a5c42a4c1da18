"""Commands that run and manage workers, relay outboxes, and check workflows before a deploy."""
