"""Keeps one tenant's large commands from holding up the node for the others.

The node does nothing else while it decodes, logs and applies a command, and it writes all commands
to one log. So while another tenant is active, a large batch goes in pieces, and each large command
is followed by a pause. A tenant is the pattern of a key's queues; without keys there is only one.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from time import monotonic
from typing import Any

from cluster.gateway.upstream.memory import size_of
from taskq.commands import SubmitTasks, TaskResult, TaskResults
from taskq.errors import OutcomeUnknown, Refusal, RequestRefused, TaskqError
from taskq.limits import KIB
from taskq.messages.flow import Enqueue
from taskq.results import BatchReply

Send = Callable[[Any], Awaitable[Any]]

# A command above this size is large. A piece has at most this size, or one member.
PIECE_SIZE = 256 * KIB
# The longest pause after one large command.
PAUSE_SECS_MAX = 2.0
# A command is delayed by at most this in all, so that it keeps its deadline. Results wait half as
# long, because their leases run out.
DELAY_SECS_MAX = 20.0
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


class _Throttle:
    """Sends one tenant's large commands one at a time, with a pause after each."""

    def __init__(self, factor: int) -> None:
        self._factor = factor
        self._lock = asyncio.Lock()
        self._paused_until = 0.0

    async def send(self, send: Send, command: Any, latest: float, *, pauses: bool) -> Any:
        """At the time `latest` the command is sent, even if it is not its turn."""
        has_lock = False
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(latest - monotonic()):
                    has_lock = await self._lock.acquire()
                    await asyncio.sleep(self._paused_until - monotonic() if pauses else 0)
            began = monotonic()
            reply = await send(command)
            ended = monotonic()
            self._paused_until = ended + min(self._factor * (ended - began), PAUSE_SECS_MAX)
            return reply
        finally:
            if has_lock:
                self._lock.release()


class LargeCommands:
    """Throttles each tenant's large commands. A pause is `factor` times as long as its command."""

    def __init__(self, factor: int) -> None:
        self.activity = Activity()
        self._throttles: defaultdict[str, _Throttle] = defaultdict(lambda: _Throttle(factor))

    def concerns(self, tenant: str, command: Any) -> bool:
        """Whether the command is to go through `send`."""
        return self.activity.beside(tenant) and size_of(command) > PIECE_SIZE

    async def send(self, tenant: str, command: Any, send: Send) -> Any:
        """The reply to the whole command. Raises what `send` raises."""
        delay_max = DELAY_SECS_MAX / 2 if type(command) in _RESULTS else DELAY_SECS_MAX
        throttle, latest = self._throttles[tenant], monotonic() + delay_max
        if not _is_divisible(command):
            return await throttle.send(send, command, latest, pauses=True)
        answers: list[Any] = []
        for members in _pieces(command[0]):
            piece = type(command)(members)
            try:
                reply = await throttle.send(
                    send, piece, latest, pauses=self.activity.beside(tenant)
                )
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
