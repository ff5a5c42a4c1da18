"""Parses and formats text, such as durations, rates and error messages. No module here does I/O."""
