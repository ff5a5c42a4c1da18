"""Maps in the state machine."""
