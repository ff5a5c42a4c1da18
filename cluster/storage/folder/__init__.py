"""The small files of a data folder: its lock, identity and marks."""
