"""Where the answer to a proposal goes. `replication` delivers it, and `server` waits for it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol


class Sink(Protocol):
    """Takes what became of a proposal or a read barrier.

    A proposal is made with a sink and a tag, and the tag comes back with the answer. So one sink,
    such as a session, serves all its requests without a closure or a future for each.
    """

    def deliver(self, tag: Any, value: Any) -> None:
        """Called once per proposal, on the loop, in log order."""


class CallbackSink:
    """Calls `done(value)` with the answer. For proposals that are too rare to need a tag."""

    def __init__(self, done: Callable[[Any], None]) -> None:
        self._done = done

    def deliver(self, tag: Any, value: Any) -> None:
        """Ignores the tag."""
        self._done(value)
