"""Calls of published functions by programs that lack the app: the gateway and the command line."""
