"""Limits the memory and event loop time that requests use, and shares both among clients."""
