"""Questions about the state. They change nothing."""
