"""Keeps large payloads out of LevelDB's merges, in append-only files that are called *volumes*.

LevelDB stores a *pointer* in place of each such value. A volume is deleted whole once no pointer
leads to it. See "Volumes" in `docs/internals/storage.md`.

- `records.py` defines pointers and the records of volumes, and reads a value.
- `keeper.py` appends the values of a batch, and knows which volumes are still needed.
- `pins.py` keeps volumes on disk for readers that may hold older pointers.
- `reader.py` reads single keys, and follows their pointers.
- `scan.py` finds all pointers, in short steps.
- `reclaimer.py` moves values out of wasteful volumes, and deletes unused volumes.
"""
