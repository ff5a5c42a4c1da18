"""Wraps LevelDB and checks its files, so that damaged or missing data is reported as an error."""
