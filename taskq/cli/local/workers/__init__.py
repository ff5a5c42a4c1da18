"""Runs an app's worker as a child process, and replaces it when the code changes."""
