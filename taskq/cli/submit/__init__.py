"""`taskq submit`: a task from the arguments of the command line."""
