"""Applies committed log entries to the state machine, and writes its changes to disk."""
