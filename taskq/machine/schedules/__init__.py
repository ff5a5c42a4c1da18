"""Schedules in the state machine."""
