"""The command for the outbox in an application's database."""
