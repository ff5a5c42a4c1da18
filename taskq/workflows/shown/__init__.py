"""Prepares the steps and values of workflows for display in the command line and the web UI."""
