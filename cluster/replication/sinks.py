"""Sinks for the replica's own proposals and reads."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import structlog

from cluster.replication.state.packing import Sink
from taskq.errors import ErrorCode, Refusal, refuse

log = structlog.get_logger(__name__)

RETRY_MS = 200


class Reader:
    """Passes on whether the state may be read: None, or a `Refusal`."""

    __slots__ = ("_sink", "_tag")

    def __init__(self, sink: Sink, tag: Any) -> None:
        self._sink, self._tag = sink, tag

    def __call__(self, current: bool) -> None:
        text = "this node is not the leader"
        refusal = None if current else refuse(ErrorCode.NO_LEADER, text, RETRY_MS)
        self._sink.deliver(self._tag, refusal)


class Once:
    """Sets the future's result to the answer."""

    def __init__(self, answered: asyncio.Future[Any]) -> None:
        self._answered = answered

    def deliver(self, tag: Any, value: Any) -> None:
        if not self._answered.done():
            self._answered.set_result(value)


class Told:
    """Calls `done(value)` with the answer."""

    def __init__(self, done: Callable[[Any], None]) -> None:
        self._done = done

    def deliver(self, tag: Any, value: Any) -> None:
        self._done(value)


class Configured:
    """Calls `done()` when the node's own `Configure` was answered."""

    def __init__(self, done: Callable[[], None]) -> None:
        self._done = done

    def deliver(self, tag: Any, value: Any) -> None:
        if isinstance(value, Refusal):
            log.warning(
                "the limits in this node's configuration were refused; the cluster keeps the"
                " previous ones",
                error=value.message,
            )
        self._done()
