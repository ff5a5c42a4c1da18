"""Runs and restarts the user's web server, for the option `--web`."""
