"""The Django migrations for taskq's outbox table."""
