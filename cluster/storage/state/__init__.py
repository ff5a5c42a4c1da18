"""Stores the replicated state in LevelDB, and exports and imports snapshots of it."""
