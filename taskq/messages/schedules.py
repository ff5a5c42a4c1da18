"""Messages of schedules."""

MEANINGS: dict[str, str] = {}
