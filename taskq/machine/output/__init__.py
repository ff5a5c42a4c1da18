"""Stores what tasks report while they run: streamed output, log lines, progress and named values.

`writing.py` handles the writes of workers, and `questions.py` answers readers. `memory.py`
describes the stored records. `docs/internals/output.md` explains the design.
"""
