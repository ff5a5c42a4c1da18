"""Throttles one tenant's large commands, so that they do not delay other tenants.

A tenant is the group of API keys that are restricted to the same queue pattern. Without
authentication there is only one tenant.

The node does nothing else while it decodes, logs and applies a command. While another tenant is
active, the gateway therefore splits large batches into pieces, and pauses after each large command.
"""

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

# A command above this size is large. A piece of a batch exceeds this size only if it consists of a
# single member.
PIECE_SIZE = 256 * KIB
# The longest pause after one large command.
PAUSE_SECS_MAX = 2.0
# The longest total delay of one command, so that it still meets its deadline. The results of tasks
# are delayed only half as long, because the workers' leases could expire.
DELAY_SECS_MAX = 20.0
# How long a tenant counts as active after a request. The period is long, so that it also protects a
# tenant that sends only occasional requests.
ACTIVE_SECS = 30.0
_RESULTS = (TaskResult, TaskResults)


class Activity:
    """Tracks which tenants have sent requests recently."""

    def __init__(self) -> None:
        # The tenant that sent the latest request, and the time of that request.
        self._last = ("", float("-inf"))
        # The same pair for the latest request of any other tenant.
        self._before = self._last

    def note(self, tenant: str) -> None:
        """Records that `tenant` has sent a request."""
        last_tenant, _ = self._last
        if tenant != last_tenant:
            self._before = self._last
        self._last = (tenant, monotonic())

    def has_other_than(self, tenant: str) -> bool:
        """Returns whether any tenant other than `tenant` is active."""
        last_tenant, request_at = self._last
        if last_tenant == tenant:
            # The latest request is this tenant's own, so use the latest of any other tenant.
            _, request_at = self._before
        return monotonic() - request_at < ACTIVE_SECS


class _Throttle:
    """Sends one tenant's large commands one at a time, with a pause after each."""

    def __init__(self, factor: int) -> None:
        self._factor = factor
        self._lock = asyncio.Lock()
        self._paused_until = 0.0

    async def send(self, send: Send, command: Any, deadline: float, *, pauses: bool) -> Any:
        """Sends the command after the tenant's earlier commands have finished.

        If `pauses` is true, it also waits until `_paused_until`. A command that is still waiting at
        `deadline` is sent immediately, even if an earlier command is in progress.
        """
        has_lock = False
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(deadline - monotonic()):
                    has_lock = await self._lock.acquire()
                    pause_secs = self._paused_until - monotonic()
                    await asyncio.sleep(pause_secs if pauses else 0)
            began = monotonic()
            reply = await send(command)
            ended = monotonic()
            self._paused_until = ended + min(self._factor * (ended - began), PAUSE_SECS_MAX)
            return reply
        finally:
            if has_lock:
                self._lock.release()


class LargeCommands:
    """Throttles the large commands of each tenant.

    The pause after a command is `factor` times as long as the command took.
    """

    def __init__(self, factor: int) -> None:
        self.activity = Activity()
        self._throttles: defaultdict[str, _Throttle] = defaultdict(lambda: _Throttle(factor))

    def concerns(self, tenant: str, command: Any) -> bool:
        """Returns whether the command must be throttled by passing it to `send`."""
        return self.activity.has_other_than(tenant) and size_of(command) > PIECE_SIZE

    async def send(self, tenant: str, command: Any, send: Send) -> Any:
        """Sends a command, in pieces if possible, and returns the reply to the whole command.

        An error in the first piece is raised unchanged. If a later piece is refused, the reply
        lists its members as refused. Any other failure of a later piece raises OutcomeUnknown.
        """
        delay_max = DELAY_SECS_MAX / 2 if type(command) in _RESULTS else DELAY_SECS_MAX
        throttle = self._throttles[tenant]
        deadline = monotonic() + delay_max
        if not _is_divisible(command):
            return await throttle.send(send, command, deadline, pauses=True)
        answers: list[Any] = []
        # The first field of a batch is the list of its members.
        for members in _pieces(command[0]):
            piece = type(command)(members)
            try:
                reply = await throttle.send(
                    send, piece, deadline, pauses=self.activity.has_other_than(tenant)
                )
            except TaskqError as error:
                if not answers:
                    raise
                if not isinstance(error, RequestRefused):
                    text = f"the first {len(answers)} of the batch were carried out; then: {error}"
                    raise OutcomeUnknown(text) from error
                refusal = Refusal(str(error.code), error.message, round(error.retry_after * 1000))
                # Each answer is a pair: whether the member was accepted, and the details.
                reply = BatchReply([[False, list(refusal)] for _ in members])
            answers += reply.answers
        return BatchReply(answers)


def _is_divisible(command: Any) -> bool:
    """Returns whether the command is a batch whose members may be sent separately."""
    shape = type(command)
    return shape in (SubmitTasks, TaskResults) or (shape is Enqueue and not command.atomic)


def _pieces(members: list[Any]) -> Iterator[list[Any]]:
    """Splits the members of a batch into lists of about `PIECE_SIZE` bytes."""
    piece: list[Any] = []
    size_left = PIECE_SIZE
    for member in members:
        size = size_of(member)
        if piece and size > size_left:
            yield piece
            piece = []
            size_left = PIECE_SIZE
        piece.append(member)
        size_left -= size
    yield piece
