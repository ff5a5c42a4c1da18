"""LevelDB's handles and files, opened and read strictly."""
