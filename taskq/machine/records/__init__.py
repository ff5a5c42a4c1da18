"""The state's key-value store: its keys, its encodings, and the containers built on it."""
