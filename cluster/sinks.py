"""Defines how the replication layer returns results to the server.

The server makes two kinds of request. A proposal asks to add a command to the Raft log. A read
barrier waits until the local state is up to date. Both finish later, and deliver their result to a
`Sink`.
"""

from collections.abc import Callable
from typing import Any, Protocol


class Sink(Protocol):
    """Receives the results of proposals and read barriers.

    The caller passes a sink and a tag of its choice, and the tag comes back with the result. One
    sink can thus serve all requests of a connection, without a closure or a future per request.
    """

    def deliver(self, tag: Any, value: Any) -> None:
        """Receives a result. Called once per proposal, on the event loop, in log order."""


class CallbackSink:
    """A sink that calls `done(value)`. It suits rare proposals, where speed does not matter."""

    def __init__(self, done: Callable[[Any], None]) -> None:
        self._done = done

    def deliver(self, tag: Any, value: Any) -> None:
        """Passes the result to the callback, and ignores the tag."""
        self._done(value)
