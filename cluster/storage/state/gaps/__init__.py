"""Lets scans of the state skip long runs of deleted keys, which are called *gaps*.

LevelDB keeps deleted keys until a compaction, and its iterators step over them one by one. See
"Deleted keys" in `docs/internals/storage.md`.

- `keeper.py` is the entry point for reads and writes, and searches for unknown gaps.
- `known.py` defines a gap and the set of known gaps.
- `cursor.py` provides an iterator that skips gaps.
- `reader.py` reads single keys with that iterator.
- `revision.py` computes how a write changes the gaps.
- `records.py` stores the gaps, so that they survive a restart.
"""
