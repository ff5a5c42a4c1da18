"""What the worker and its pool processes say to each other: msgpack arrays, one after the other.

    parent -> child   [LOAD, mark, log levels, queues]       first, once
                      [RUN, token, task id, queue, name, attempt, headers, payload, deadline,
                       retries left, start by]
                      [CANCEL, token, reason]                the run that goes on should stop
                      [STOP, token]                          raise RunStopped in it
                      [STUCK, token, stuck, gets extra slot] whether its wait for a task can end
                      [RECALL]                               give back what has not been started
                      [EXTENDED, token, lease ms or None, code, text]
                      [ANSWER, number, draining, reply or None, code, text]
                      [STORED, number]                       the answer to MARK
    child -> parent   [IMPORTED]                             it has the app; start hooks follow
                      [READY, reports] or [BROKEN, text]     the answer to LOAD. `reports`: it tells
                                                             Sentry of failed runs by itself
                      [ENDED, token, secs, stopped, ...]     then the fields of Ended. `stopped`:
                                                             RunStopped was raised in the run.
                                                             `secs` is None if it was late to start
                      [BACK, tokens]                         the answer to RECALL
                      [EXTEND, token, lease ms or None]
                      [WAITS, token, begins, kind, task id]  begins or ends to wait
                      [ASK, number, type, fields]            a request of a workflow's run
                      [LOG, fields]                          a log record
                      [PUT, token, kind, step, value]        output, progress or a kept line
                      [MARK, token, number]                  asks when that is stored

Runs are sent ahead only while they are short; a child takes them in order. Each outcome is sent
before the next run starts, so that the first run without an outcome is the one that goes on.

A pool process trusts its parent and the other way round: they are one program. msgpack all the
same, because it cannot run code.
"""

from __future__ import annotations

from typing import Any

import msgpack

from taskq.errors import ErrorCode, RequestRefused

LOAD, RUN, CANCEL, RECALL, EXTENDED, STOP, STUCK, ANSWER, STORED = range(9)
READY, BROKEN, ENDED, BACK, EXTEND, WAITS, LOG, ASK, PUT, MARK, IMPORTED = range(11)

# How much one read takes at most; a busy parent gets many outcomes at once.
READ_SIZE = 256 * 1024

# A lone surrogate in an error text must not cost the outcome.
_packer = msgpack.Packer(use_bin_type=True, unicode_errors="replace")


def pack(value: list[Any]) -> bytes:
    """The bytes of one value."""
    packed: bytes = _packer.pack(value)
    return packed


def refusal_of(error: Exception) -> list[str]:
    """The code and the text by which a pool process gets an error."""
    if isinstance(error, RequestRefused):
        return [str(error.code), error.message]
    return [ErrorCode.UNAVAILABLE.value, str(error)]


def unpacker() -> Any:
    """Takes bytes with `feed` and iterates over the values that are whole."""
    return msgpack.Unpacker(raw=False, strict_map_key=False, max_buffer_size=0)
