"""Task ids: UUIDv7 (RFC 9562, section 5.7), made by the client before the first attempt.

48 bits Unix milliseconds, then a 42-bit counter (method 1 of section 6.2: starts at a random
number each millisecond and grows by one) around the version and variant bits, then 32 random bits.
Within a process ids grow; across processes and forks they differ.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from struct import Struct
from typing import Final
from uuid import UUID

from taskq.messages.signal_keys import key_from

# The counter starts in the lower half of its 42 bits: 2^41 ids fit a millisecond before it ends.
_START_BITS: Final = 41
_COUNTER_MAX: Final = (1 << 42) - 1
# Random bytes are drawn for many ids at once, but anew in each millisecond: a copy of a process may
# not know that it is one, as in a virtual machine that was cloned.
_DRAWN_SIZE: Final = 256
_pack: Final = Struct(">QI4s").pack

TaskIdLike = UUID | str | bytes


class IdSource:
    """Makes ids. Safe across threads, forks and signal handlers."""

    def __init__(
        self,
        milliseconds: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
        entropy: Callable[[int], bytes] = os.urandom,
    ) -> None:
        self._milliseconds = milliseconds
        self._entropy = entropy
        self.renew()

    def renew(self) -> None:
        """Forgets everything, the lock included: another thread may have held it at the fork."""
        self._lock = threading.Lock()
        self._holder = 0  # the thread that has the lock
        self._last_ms = 0
        self._counter = 0
        self._drawn = b""
        self._used = _DRAWN_SIZE
        self._pid = os.getpid()

    def next(self) -> bytes:
        """An id of 16 bytes, greater than every id that this source made before."""
        if self._pid != os.getpid():  # a fork that ran no hooks
            self.renew()
        thread = threading.get_ident()
        if self._holder == thread:  # a signal handler or a finaliser has interrupted `_next`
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
            self._last_ms, self._used = now_ms, _DRAWN_SIZE
            self._counter = int.from_bytes(self._random(6), "big") & ((1 << _START_BITS) - 1)
        else:  # the same millisecond, or the clock was set back
            self._counter += 1
            if self._counter > _COUNTER_MAX:
                self._last_ms += 1
                self._counter = 0
        high = (self._last_ms & 0xFFFF_FFFF_FFFF) << 16 | 0x7000 | self._counter >> 30
        return _pack(high, 0x8000_0000 | self._counter & 0x3FFF_FFFF, self._random(4))

    def _random(self, size: int) -> bytes:
        if self._used + size > _DRAWN_SIZE:
            self._drawn, self._used = self._entropy(_DRAWN_SIZE), 0
        self._used += size
        return self._drawn[self._used - size : self._used]


_source = IdSource()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_source.renew)

new_task_id = _source.next


def new_signal_key() -> str:
    """Returns a key for a signal whose sender has given none."""
    return key_from(os.urandom(16))


def task_id_bytes(task_id: object) -> bytes:
    """The 16 bytes of an id given as `UUID`, text or bytes. Raises TypeError or ValueError."""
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
