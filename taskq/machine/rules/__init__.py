"""What each command of the core does to tasks."""
