"""Implements `taskq submit` and `taskq signal`, and parses their options."""
