"""The in-memory state that command handlers work on: queues, workers and clocks."""
