"""Stores a node's Raft log and its state on disk, in two LevelDB databases.

The state is the key-value map that results from applying the log's entries. This package treats
entries, keys and values as opaque bytes. Its calls block, so the replication driver makes them in
executor threads. No other package imports LevelDB.

Start reading at `directory.py`. `docs/internals/storage.md` describes the formats and the checks.
"""
