"""Starts, watches and stops child processes, in the currently deployed release."""
