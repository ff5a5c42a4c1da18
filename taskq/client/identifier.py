"""Generates and parses task ids.

The client generates a task's id before it first sends the task, so that the cluster can recognize a
retry. An id is a UUIDv7 (RFC 9562, section 5.7) with these fields:

    48 bits   Unix time in milliseconds
     4 bits   version
    12 bits   the counter's high bits
     2 bits   variant
    30 bits   the counter's low bits
    32 bits   random

In each millisecond the counter starts at a random value, and then increases by one for each id
(section 6.2, method 1). The ids of one process therefore increase. The random bits keep different
processes from generating the same id.
"""

import os
import threading
import time
from collections.abc import Callable
from struct import Struct
from typing import Final
from uuid import UUID

from taskq.messages.signal_keys import key_from

# The counter starts in the lower half of its range, which leaves 2^41 ids for each millisecond.
_START_MASK: Final = (1 << 41) - 1
_COUNTER_MAX: Final = (1 << 42) - 1
_COUNTER_LOW_BITS: Final = 30
_COUNTER_LOW_MASK: Final = 0x3FFF_FFFF
_TIME_MASK: Final = 0xFFFF_FFFF_FFFF
_VERSION: Final = 0x7000
_VARIANT: Final = 0x8000_0000
# Random bytes are fetched into a buffer of this size. The buffer is discarded every millisecond.
# Otherwise, two clones of a virtual machine would use the same bytes and could generate equal ids.
_BUFFER_SIZE: Final = 256
# Packs an id from 8 bytes of time and counter, 4 more bytes of the counter, and 4 random bytes.
_pack: Final = Struct(">QI4s").pack

type TaskIdLike = UUID | str | bytes


class IdSource:
    """Generates ids. It is safe to use with threads, forks and signal handlers."""

    def __init__(
        self,
        milliseconds: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
        entropy: Callable[[int], bytes] = os.urandom,
    ) -> None:
        self._milliseconds = milliseconds
        self._entropy = entropy
        self.renew()

    def renew(self) -> None:
        """Resets all state. The lock is replaced, too, because it may have been held at a fork."""
        self._lock = threading.Lock()
        self._holder = 0  # The id of the thread that holds the lock, or 0.
        self._last_ms = 0  # The time field of the last id.
        self._counter = 0
        self._buffer = b""  # Random bytes.
        # How many bytes of the buffer have been used. `_BUFFER_SIZE` makes `_random` refill it.
        self._used = _BUFFER_SIZE
        self._pid = os.getpid()

    def next(self) -> bytes:
        """Returns a 16-byte id that is greater than all earlier ids from this source."""
        if self._pid != os.getpid():  # The process was forked without running Python's fork hooks.
            self.renew()
        thread = threading.get_ident()
        if self._holder == thread:
            # A signal handler or finalizer has interrupted `_next` in this thread. Taking the lock
            # again would deadlock, so use a temporary source.
            return IdSource(self._milliseconds, self._entropy).next()
        with self._lock:
            self._holder = thread
            try:
                return self._next()
            finally:
                self._holder = 0

    def _next(self) -> bytes:
        now_ms = self._milliseconds()
        if now_ms > self._last_ms:
            self._last_ms = now_ms
            self._used = _BUFFER_SIZE  # Discards the buffer.
            self._counter = int.from_bytes(self._random(6), "big") & _START_MASK
        else:  # the same millisecond, or the clock was set back
            self._counter += 1
            if self._counter > _COUNTER_MAX:
                self._last_ms += 1  # Borrow the next millisecond, so that ids keep increasing.
                self._counter = 0
        counter_high = self._counter >> _COUNTER_LOW_BITS
        counter_low = self._counter & _COUNTER_LOW_MASK
        first_half = ((self._last_ms & _TIME_MASK) << 16) | _VERSION | counter_high
        return _pack(first_half, _VARIANT | counter_low, self._random(4))

    def _random(self, size: int) -> bytes:
        if self._used + size > _BUFFER_SIZE:
            self._buffer = self._entropy(_BUFFER_SIZE)
            self._used = 0
        self._used += size
        return self._buffer[self._used - size : self._used]


_source = IdSource()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_source.renew)

new_task_id = _source.next


def new_signal_key() -> str:
    """Returns a random idempotency key, for a signal that is sent without a key."""
    return key_from(os.urandom(16))


def task_id_bytes(task_id: object) -> bytes:
    """Converts a `UUID`, a string or bytes to a 16-byte id. Raises TypeError or ValueError."""
    if isinstance(task_id, UUID):
        return task_id.bytes
    if isinstance(task_id, str):
        try:
            return UUID(task_id).bytes
        except ValueError:
            raise ValueError(f"task id: {task_id[:60]!r} is not a UUID") from None
    if isinstance(task_id, bytes):
        if len(task_id) != 16:
            raise ValueError(f"task id: must be 16 bytes, not {len(task_id)}")
        return task_id
    raise TypeError(f"task id: must be a UUID, a string or bytes, not {type(task_id).__name__}")
