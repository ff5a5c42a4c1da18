"""Messages of maps."""

MEANINGS: dict[str, str] = {}
