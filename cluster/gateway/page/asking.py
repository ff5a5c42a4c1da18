"""Questions to the broker in one person's name, that are answered also while nobody leads."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from typing import Any
from uuid import UUID

from cluster.gateway.broker import Broker, Caller
from cluster.gateway.http.problem import Problem
from cluster.gateway.page.shared import Shared
from taskq.commands import GetCluster, GetHistory, Ping
from taskq.errors import ConnectionFailed, ErrorCode, OutcomeUnknown, RequestRefused
from taskq.results import ClusterStatus, History, PingReply

# The query of a view's address.
Asked = Mapping[str, str]

# Rows of a list that are shown at once.
PAGE_COUNT = 50
# The node gives up a question after this time, and then says what it knows by itself. Seconds.
VIEW_TIMEOUT_SECS = 1.5
ACTION_TIMEOUT_SECS = 20.0
# What went on during a minute is known when it is over.
MINUTE_MS = 60_000
PAST_SECS = 20.0
COSTLY_SECS = 10.0
_NOBODY = frozenset({ErrorCode.NO_LEADER, ErrorCode.UNAVAILABLE, ErrorCode.DEADLINE_EXCEEDED})


class Asker:
    """See the module. `stale`: nobody leads, so answers are those of this node alone."""

    def __init__(self, broker: Broker, caller: Caller, shared: Shared) -> None:
        self.caller = caller
        self.stale = False
        self._broker = broker
        self._shared = shared

    async def cluster(self) -> ClusterStatus:
        """The members as the leader knows them, else as this node does. Asked first."""
        status: ClusterStatus = await self.ask(GetCluster())
        self.stale = self.stale or not status.leader
        return status

    async def rights(self) -> tuple[str, str]:
        """Role and queues of the person's key; both empty if nobody needs one."""
        reply: PingReply = await self._broker.call(self.caller, Ping(), VIEW_TIMEOUT_SECS)
        return reply.role, reply.queues

    async def history(self, queues: Sequence[str], now_wall_ms: int, hours: int) -> History:
        """What went on in some queues, or in all together, during the last hours. It changes once a
        minute, and is asked for as often."""
        since = now_wall_ms // MINUTE_MS * MINUTE_MS - hours * 60 * MINUTE_MS
        command = GetHistory(list(queues), max(since, 0))
        name = (self.caller.key, *queues, since, self.stale)
        found: History = await self._shared.take(name, lambda: self.ask(command), PAST_SECS)
        return found

    async def now_and_then(self, name: Hashable, make: Callable[[], Awaitable[Any]]) -> Any:
        """What costs the node more than other questions: made anew only every 10 s."""
        return await self._shared.take((self.caller.key, name, self.stale), make, COSTLY_SECS)

    async def ask(self, command: Any) -> Any:
        """The reply to a question. Raises what `Broker.call` raises."""
        if not self.stale:
            try:
                return await self._broker.call(self.caller, command, VIEW_TIMEOUT_SECS)
            except (ConnectionFailed, OutcomeUnknown):
                self.stale = True
            except RequestRefused as error:
                if error.code not in _NOBODY:
                    raise
                self.stale = True
        return await self._broker.call(self.caller, command._replace(stale=True), VIEW_TIMEOUT_SECS)

    async def act(self, command: Any) -> Any:
        """The reply to a command that changes something."""
        return await self._broker.call(self.caller, command, ACTION_TIMEOUT_SECS)


def cursor_of(text: str | None) -> bytes | None:
    """Where a listing goes on, as it was told before."""
    if not text:
        return None
    try:
        return bytes.fromhex(text)
    except ValueError:
        raise Problem(400, ErrorCode.INVALID_REQUEST, "`after` is not a valid cursor") from None


def task_id_of(text: str) -> bytes:
    """The id of a task. Raises Problem if the text is not one."""
    try:
        return UUID(text).bytes
    except ValueError:
        raise Problem(400, ErrorCode.INVALID_REQUEST, "invalid task id") from None
