"""A safe replacement for the `pickle` module inside PySyncObj, the Raft library.

PySyncObj unpickles the commands in its log, which would let a crafted entry run arbitrary code.
`raft.py` therefore replaces PySyncObj's `pickle` with this module (rule A1 in `cluster/DESIGN.md`).

No decoding is needed, because every command is a call of method 0 (`Raft.apply`) with the entry's
bytes as its only argument.
"""

from typing import NoReturn


def loads(data: bytes) -> tuple[int, tuple[bytes]]:
    """Returns the call that a command stands for, as (method id, arguments)."""
    return 0, (data,)


def dumps(value: object, protocol: int | None = None) -> NoReturn:
    """Raises `AssertionError`, because nothing may ever be pickled."""
    raise AssertionError(f"PySyncObj wants to pickle {type(value).__name__}")


# The remaining names exist only because PySyncObj's `pickle` module has them.
to_bytes = loads  # never called
load = dumps
dump = dumps
