"""Keeps one tenant's large commands from holding up the node for the others.

The node does nothing else while it decodes, logs and applies a command, and it writes all commands
to one log. So while another tenant is active, a large batch goes in pieces, and each large command
is followed by a rest. A tenant is the pattern of a key's queues; without keys there is only one.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from time import monotonic
from typing import Any

from taskq.commands import SubmitTasks, TaskResult, TaskResults
from taskq.errors import OutcomeUnknown, Refusal, RequestRefused, TaskqError
from taskq.limits import KIB
from taskq.messages.flow import Enqueue
from taskq.results import BatchReply

Send = Callable[[Any], Awaitable[Any]]

# A command above this size is large. A piece has at most this size, or one member.
PIECE_SIZE = 256 * KIB
# The longest rest after one large command.
REST_SECS_MAX = 2.0
# A command rests no longer than this in all, so that it keeps its deadline. Results wait half as
# long, because their leases run out.
PATIENCE_SECS = 20.0
# A tenant counts as active for so long after a request. If it were short, one that sends a request
# now and then would meet the node in the middle of a flood each time.
ACTIVE_SECS = 30.0
_RESULTS = (TaskResult, TaskResults)


class Activity:
    """Which tenants have sent requests lately."""

    def __init__(self) -> None:
        # The last two tenants that sent a request, and when.
        self._last = self._before = ("", float("-inf"))

    def note(self, tenant: str) -> None:
        """A tenant has sent a request."""
        if tenant != self._last[0]:
            self._before = self._last
        self._last = (tenant, monotonic())

    def beside(self, tenant: str) -> bool:
        """Whether another tenant is active."""
        _, other_at = self._before if tenant == self._last[0] else self._last
        return monotonic() - other_at < ACTIVE_SECS


class _Turn:
    """One tenant's large commands go one at a time."""

    def __init__(self, factor: int) -> None:
        self._factor = factor
        self._lock = asyncio.Lock()
        self._rests_until = 0.0

    async def send(self, send: Send, command: Any, latest: float, *, rests: bool) -> Any:
        """`latest`: from then on it waits no longer."""
        has_lock = False
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(latest - monotonic()):
                    has_lock = await self._lock.acquire()
                    await asyncio.sleep(self._rests_until - monotonic() if rests else 0)
            began = monotonic()
            reply = await send(command)
            ended = monotonic()
            self._rests_until = ended + min(self._factor * (ended - began), REST_SECS_MAX)
            return reply
        finally:
            if has_lock:
                self._lock.release()


class LargeCommands:
    """See the module. `factor`: a rest is so many times as long as the command took."""

    def __init__(self, factor: int) -> None:
        self.activity = Activity()
        self._turns: defaultdict[str, _Turn] = defaultdict(lambda: _Turn(factor))

    def concerns(self, tenant: str, command: Any) -> bool:
        """Whether the command is to go through `send`."""
        return self.activity.beside(tenant) and size_of(command) > PIECE_SIZE

    async def send(self, tenant: str, command: Any, send: Send) -> Any:
        """The reply to the whole command. Raises what `send` raises."""
        patience = PATIENCE_SECS / 2 if type(command) in _RESULTS else PATIENCE_SECS
        turn, latest = self._turns[tenant], monotonic() + patience
        if not _is_divisible(command):
            return await turn.send(send, command, latest, rests=True)
        answers: list[Any] = []
        for members in _pieces(command[0]):
            piece = type(command)(members)
            try:
                reply = await turn.send(send, piece, latest, rests=self.activity.beside(tenant))
            except TaskqError as error:
                if not answers:
                    raise
                if not isinstance(error, RequestRefused):
                    text = f"the first {len(answers)} of the batch were carried out; then: {error}"
                    raise OutcomeUnknown(text) from error
                refusal = Refusal(str(error.code), error.message, round(error.retry_after * 1000))
                reply = BatchReply([[False, list(refusal)] for _ in members])
            answers += reply.answers
        return BatchReply(answers)


def _is_divisible(command: Any) -> bool:
    shape = type(command)
    return shape in (SubmitTasks, TaskResults) or (shape is Enqueue and not command.atomic)


def _pieces(members: list[Any]) -> Iterator[list[Any]]:
    piece: list[Any] = []
    room = PIECE_SIZE
    for member in members:
        size = size_of(member)
        if piece and size > room:
            yield piece
            piece, room = [], PIECE_SIZE
        piece.append(member)
        room -= size
    yield piece


def size_of(fields: Any, value_size: int = 0) -> int:
    """Roughly the bytes of a message or a record: those of its texts and contents, and `value_size`
    for each value."""
    size = value_size * len(fields)
    for value in fields:
        kind = type(value)
        if kind is bytes or kind is str:
            size += len(value)
        elif kind is dict:
            size += size_of(value.keys(), value_size) + size_of(value.values(), value_size)
        elif isinstance(value, list | tuple):
            size += size_of(value, value_size)
    return size
