"""Stores the Raft log on disk. Start reading at `log_store.py`."""
