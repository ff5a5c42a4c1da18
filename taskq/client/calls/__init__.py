"""Requests on their way: attempts, deadlines and batches. No I/O."""
