"""Long polling: holds claims until a task is ready, and queries until a result exists."""
