"""What a workflow has stored, and how it is encoded. These modules do not depend on `Run`.

- `history`: the steps that this process has read.
- `stored_signals`, `stored_interruptions`: the signals and the interrupted steps in a history.
- `turn_notes`: the format that records the order of asyncio's events.
- `handler_notes`: the notes about the `except` and `finally` blocks that runs must not skip.
- `undo_log`: the format that records compensation.
- `values`: serializes and encrypts values.
"""
