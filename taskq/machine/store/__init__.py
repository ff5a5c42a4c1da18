"""How tasks and their counts are stored."""
