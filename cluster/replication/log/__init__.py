"""Manages the Raft log: it buffers new entries, syncs them to disk, and drops old ones."""
