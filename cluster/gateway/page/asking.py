"""How the page asks the node: in one person's name, also while nobody leads, and once for all who
look at the same time. Also reads the parameters that several views share.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from functools import partial
from typing import Any, TypeVar
from uuid import UUID

from cluster.gateway.http.problem import BadRequest
from cluster.gateway.rest.documents import read_command
from cluster.gateway.upstream.broker import Broker, Caller
from cluster.gateway.upstream.ids import with_ids
from taskq.client.runtime.shield import shielded
from taskq.commands import GetCluster, GetHistory, ListDead, Ping
from taskq.errors import ConnectionFailed, ErrorCode, OutcomeUnknown, RequestRefused
from taskq.results import ClusterStatus, History, PingReply

T = TypeVar("T")

# The query of a view's address.
Asked = Mapping[str, str]

# Rows of a list that are shown at once.
PAGE_COUNT = 50
# Pages of the node that are joined to fill one of a view.
JOINED_COUNT = 5
# The node gives up a question after this time, and then says what it knows by itself. Seconds.
VIEW_TIMEOUT_SECS = 1.5
ACTION_TIMEOUT_SECS = 20.0
# What went on during a minute is known when it is over.
MINUTE_MS = 60_000
PAST_SECS = 20.0
COSTLY_SECS = 10.0
_NOBODY = frozenset({ErrorCode.NO_LEADER, ErrorCode.UNAVAILABLE, ErrorCode.DEADLINE_EXCEEDED})

# How old an answer may be. A page asks every 2 s. Seconds.
AGE_SECS = 1.5
# One that took long to make lives so many times as long: making it takes a small part of the time.
COST_FACTOR = 10
# But no longer than this: it may only have waited for an election. Seconds.
COSTLY_AGE_SECS_MAX = 5.0
CACHED_COUNT_MAX = 300
# A view of more bytes is shared only while it is being made.
CACHED_SIZE_MAX = 256 * 1024


class Asker:
    """Sends the questions and commands of one request of the page.

    `stale` becomes true when the leader does not answer. From then on, questions are answered by
    this node alone, so that the page still shows something during an election.
    """

    def __init__(self, broker: Broker, caller: Caller, cache: AnswerCache) -> None:
        self.caller = caller
        self.stale = False
        self._broker = broker
        self._cache = cache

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
        found: History = await self._cache.take(name, lambda: self.ask(command), PAST_SECS)
        return found

    async def now_and_then(self, name: Hashable, make: Callable[[], Awaitable[Any]]) -> Any:
        """What costs the node more than other questions: made anew only after `COSTLY_SECS`."""
        return await self._cache.take((self.caller.key, name, self.stale), make, COSTLY_SECS)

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

    async def filled(self, question: Any) -> tuple[list[Any], bytes | None]:
        """The rows and the cursor of a listing. The node's pages may be short or empty before the
        end, so a few are joined, up to the question's `limit`."""
        rows: list[Any] = []
        after = None
        for _ in range(JOINED_COUNT):
            found, after = await self.ask(question)
            rows += found
            if after is None or len(found) >= question.limit:
                break
            question = question._replace(after=after, limit=question.limit - len(found))
        return rows, after

    async def act(self, command: Any) -> Any:
        """The leader's reply to a command, or to a question that an action relies on."""
        return await self._broker.call(self.caller, command, ACTION_TIMEOUT_SECS)


class _Cached:
    __slots__ = ("age_secs", "until", "value")

    def __init__(self, value: asyncio.Future[Any], age_secs: float) -> None:
        self.value = value
        self.age_secs = age_secs
        self.until = float("inf")  # it is being made


class AnswerCache:
    """Answers that people who look at the same time share, so that the node is asked once."""

    def __init__(self) -> None:
        self._answers: dict[Hashable, _Cached] = {}

    async def take(
        self, name: Hashable, make: Callable[[], Awaitable[Any]], age_secs: float = AGE_SECS
    ) -> Any:
        """What `make` makes, or what it made for another one within `age_secs`. Errors are not
        kept."""
        loop = asyncio.get_running_loop()
        answer = self._answers.get(name)
        if answer is None or answer.until < loop.time():
            self._answers.pop(name, None)
            while len(self._answers) >= CACHED_COUNT_MAX:
                del self._answers[next(iter(self._answers))]
            answer = self._answers[name] = _Cached(asyncio.ensure_future(make()), age_secs)
            answer.value.add_done_callback(partial(self._made, name, answer, loop.time()))
        # The others still wait if this one goes away.
        return await shielded(answer.value)

    def _made(
        self, name: Hashable, answer: _Cached, began: float, value: asyncio.Future[Any]
    ) -> None:
        if value.cancelled() or value.exception() is not None or _is_large(value.result()):
            if self._answers.get(name) is answer:
                del self._answers[name]
            return
        now = asyncio.get_running_loop().time()
        answer.until = now + max(
            answer.age_secs, min(COST_FACTOR * (now - began), COSTLY_AGE_SECS_MAX)
        )

    def forget(self) -> None:
        """Something was changed: what was known may be old."""
        self._answers.clear()


def _is_large(value: Any) -> bool:
    return isinstance(value, bytes) and len(value) > CACHED_SIZE_MAX


def command_of(shape: type, given: Mapping[str, Any], **fixed: Any) -> Any:
    """A message made of fields as REST names them, and of `fixed` ones. Raises Problem."""
    try:
        return with_ids(read_command(shape, given, fixed))
    except ValueError as error:
        raise BadRequest(str(error)) from None


def queue_of(asked: Mapping[str, Any]) -> str | None:
    """The `queue` of a request; None for all queues. Raises Problem if the name is invalid."""
    question: ListDead = command_of(ListDead, {"queue": asked.get("queue") or None})
    return question.queue


def number_of(text: str | None, default: int) -> int:
    """A positive number of a query, or the default."""
    if text is None or not text.isdecimal() or len(text) > 15:
        return default
    return int(text) or default


def page_of(rows: Sequence[T], asked: Asked) -> tuple[Sequence[T], dict[str, int]]:
    """The rows of the numbered `page`, and where that is among all."""
    last = max(1, -(-len(rows) // PAGE_COUNT))
    number = min(number_of(asked.get("page"), 1), last)
    shown = rows[(number - 1) * PAGE_COUNT : number * PAGE_COUNT]
    return shown, {"count": len(rows), "page": number, "last_page": last}


def cursor_text(after: bytes | None) -> str | None:
    """A cursor as the browser gets it."""
    return None if after is None else after.hex()


def cursor_of(text: Any) -> bytes | None:
    """Where a listing goes on, from the text of `cursor_text`."""
    if not text:
        return None
    try:
        return bytes.fromhex(text)
    except (TypeError, ValueError):
        raise BadRequest("`after` is not a valid cursor") from None


def id_of(text: str, what: str = "task") -> bytes:
    """The id of a task or a worker. Raises Problem if the text is not one."""
    try:
        return UUID(text).bytes
    except ValueError:
        raise BadRequest(f"invalid {what} id") from None
