"""The handlers of read-only queries about the state."""
