"""Messages of flow."""

MEANINGS: dict[str, str] = {}
