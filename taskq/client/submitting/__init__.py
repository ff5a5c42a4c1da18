"""Declares and validates the options of a task, and sends the request that submits it."""
