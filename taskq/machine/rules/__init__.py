"""The handlers of the core commands, which submit, claim, end and remove tasks."""
