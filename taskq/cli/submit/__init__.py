"""`taskq submit` and `taskq signal`, and the flags and JSON that they read."""
