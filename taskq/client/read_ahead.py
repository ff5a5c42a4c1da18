"""Fetches results ahead for a program that collects those of a pipeline in order.

Each question costs a round trip, and the leader one to another node. Many at once cost little more.
Only the results of completed tasks are kept, because those never change. A fetch is no larger than
the row of results that were just collected, so few of its questions are in vain.

Other handles ask for each result when it is wanted, so that they never miss a deletion (P7).
"""

from __future__ import annotations

import asyncio
import math
import time
import weakref
from abc import ABC, abstractmethod
from contextlib import suppress

from taskq.client.network.channel import Channel
from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.watch import StallTimeout
from taskq.commands import QueryStatus
from taskq.errors import ConnectionFailed, OutcomeUnknown, TaskqError
from taskq.limits import MIB
from taskq.results import TaskState, TaskView

# Results are fetched ahead after so many in a row, and at most so many at once.
ROW_MIN = 4
COUNT_MAX = 128
# Bytes of one fetch, if its results are as large as the one before.
SIZE_MAX = 1 * MIB
# The deadline of a fetch.
FETCH_SECONDS = 0.5
# How long a result is kept: another process may delete its task meanwhile.
FRESH_SECONDS = 1.0

# Results whose fetch began before this time are not used.
_forgotten_at = -math.inf


class Ticket(ABC):
    """A submit in a pipeline, kept by its handle. `answer`: its task's id and whether that is an
    earlier task; the error; or None, as long as the pipeline has it."""

    __slots__ = ("__weakref__", "answer", "fetched", "following", "row")

    def __init__(self) -> None:
        self.answer: tuple[bytes, bool] | TaskqError | None = None
        self.following: weakref.ref[Ticket] | None = None  # the client's next submit
        self.row = 0  # how many results were collected in order just before this one
        self.fetched: tuple[float, bytes | None] | None = None  # when, and the result

    @abstractmethod
    def task(self, deadline: float | None = None) -> tuple[bytes, bool]:
        """The answer, for a request about the task. Waits for it until `deadline`."""

    @abstractmethod
    def has_identity(self) -> bool:
        """Whether `identity` returns without waiting."""

    @abstractmethod
    def identity(self) -> tuple[bytes, bool]:
        """The answer, for the handle's attributes."""

    def next(self) -> Ticket | None:
        """The next submit, if the program still has its handle."""
        return None if self.following is None else self.following()


class ReadAhead:
    """See the module. Threads may share it: their submits then make no rows."""

    def __init__(self) -> None:
        self._last: weakref.ref[Ticket] | None = None

    def submitted(self, ticket: Ticket) -> Ticket:
        """Notes the latest submit, and returns it."""
        before = None if self._last is None else self._last()
        self._last = weakref.ref(ticket)
        if before is not None:
            before.following = self._last
        return ticket


def fetched_result(ticket: Ticket, channel: Channel) -> tuple[bytes | None] | None:
    """The result, if it was fetched ahead or can be now. It is returned only once."""
    if ticket.fetched is None and ticket.row >= ROW_MIN:
        with suppress(ConnectionFailed, OutcomeUnknown):  # the loop has stalled
            loop_thread().run(_fetch(ticket, channel), StallTimeout(FETCH_SECONDS))
        if ticket.fetched is None:
            ticket.row = 0
    fetched, ticket.fetched = ticket.fetched, None
    if fetched is None:
        return None
    if time.monotonic() - fetched[0] > FRESH_SECONDS or fetched[0] <= _forgotten_at:
        ticket.row = 0
        return None
    return (fetched[1],)


def forget_fetched() -> None:
    """This process may have deleted tasks: its clients use no result that they have fetched."""
    global _forgotten_at  # noqa: PLW0603
    _forgotten_at = time.monotonic()


def collected(ticket: Ticket, result: bytes | None) -> None:
    """The program has got this result. It may ask for the next one."""
    if (following := ticket.next()) is not None:
        following.row = min(ticket.row + 1, COUNT_MAX, SIZE_MAX // (len(result or b"") + 1))
    ticket.row = 0


async def _fetch(first: Ticket, channel: Channel) -> None:
    asked: dict[Ticket, asyncio.Future[TaskView]] = {}
    ticket: Ticket | None = first
    began = time.monotonic()
    while ticket is not None and isinstance(ticket.answer, tuple) and len(asked) < first.row:
        asked[ticket] = channel.send(QueryStatus(ticket.answer[0]), FETCH_SECONDS)
        ticket = ticket.next()
    views = await asyncio.gather(*asked.values(), return_exceptions=True)
    for one, view in zip(asked, views, strict=True):
        if type(view) is TaskView and view.state == TaskState.COMPLETED:
            one.fetched = began, view.result
