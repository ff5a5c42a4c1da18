"""Keeps scans of the state from passing deleted keys: `docs/internals/storage.md`, "Deleted keys".

known.py     a gap, and all known gaps        cursor.py    an iterator that jumps over them
revision.py  how a write changes them         records.py   how they outlast a restart
keeper.py    the interface: reads, writes, and the search for gaps that are not known
"""
