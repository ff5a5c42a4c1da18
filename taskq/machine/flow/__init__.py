"""Flow in the state machine."""
