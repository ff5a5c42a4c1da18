"""Sends the web UI's queries and commands to the node, and caches the results.

`Asker` sends them with the API key of the logged-in user. `AnswerCache` lets users with the same
key share results. The functions at the end parse the request parameters that several views use.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from functools import partial
from typing import Any
from uuid import UUID

from cluster.gateway.http.problem import BadRequest
from cluster.gateway.rest.documents import read_command
from cluster.gateway.upstream.broker import Broker, Caller
from cluster.gateway.upstream.ids import with_ids
from taskq.client.runtime.shield import shielded
from taskq.commands import GetCluster, GetHistory, ListDead, Ping
from taskq.errors import ConnectionFailed, ErrorCode, OutcomeUnknown, RequestRefused
from taskq.results import ClusterStatus, History, PingReply

# The query parameters in the URL of a view.
Params = Mapping[str, str]

# How many rows of a list are shown at once.
PAGE_COUNT = 50
# The node may return fewer rows than requested. At most this many replies are joined into one list.
JOINED_COUNT = 5
# How long a query waits for the leader. It is then repeated against this node's local state.
VIEW_TIMEOUT_SECS = 1.5
ACTION_TIMEOUT_SECS = 20.0
# The cluster records its history once a minute.
MINUTE_MS = 60_000
# How long the history is cached.
PAST_SECS = 20.0
# How long the results of expensive queries are cached.
COSTLY_SECS = 10.0
# The errors that mean that no leader has answered.
_NO_LEADER_CODES = frozenset(
    {ErrorCode.NO_LEADER, ErrorCode.UNAVAILABLE, ErrorCode.DEADLINE_EXCEEDED}
)

# How long a result is cached by default. A browser polls every two seconds.
AGE_SECS = 1.5
# A slow result is cached for this multiple of the time that it took to compute. That limits the
# share of time spent on recomputing it.
COST_FACTOR = 10
# The upper limit for that extended caching. A query may have been slow only because of an election.
COSTLY_AGE_SECS_MAX = 5.0
CACHED_COUNT_MAX = 300
# A result above this size is shared by concurrent requests, but is not cached afterwards.
CACHED_SIZE_MAX = 256 * 1024
# The maximum number of digits in a numeric parameter.
_DIGIT_COUNT_MAX = 15


class Asker:
    """Sends the queries and commands for one request of the web UI.

    `stale` becomes true when the leader does not answer. From then on, queries use this node's
    local state, which may be outdated. The web UI therefore still works during an election.
    """

    def __init__(self, broker: Broker, caller: Caller, cache: AnswerCache) -> None:
        self.caller = caller
        self.stale = False
        self._broker = broker
        self._cache = cache

    async def cluster(self) -> ClusterStatus:
        """Returns the cluster's members and leader.

        Call this before other queries, because it sets `stale` if there is no leader.
        """
        status: ClusterStatus = await self.ask(GetCluster())
        self.stale = self.stale or not status.leader
        return status

    async def rights(self) -> tuple[str, str]:
        """Returns the role and the queue pattern of the user's API key.

        Both are empty if authentication is off.
        """
        reply: PingReply = await self._broker.call(self.caller, Ping(), VIEW_TIMEOUT_SECS)
        return reply.role, reply.queues

    async def history(self, queues: Sequence[str], now_wall_ms: int, hours: int) -> History:
        """Returns the per-minute statistics of the last `hours`, cached for `PAST_SECS`.

        If `queues` is empty, the statistics cover all queues together.
        """
        minute_start = now_wall_ms // MINUTE_MS * MINUTE_MS
        since = minute_start - hours * 60 * MINUTE_MS
        command = GetHistory(list(queues), max(since, 0))
        cache_key = (self.caller.key, *queues, since, self.stale)
        history: History = await self._cache.take(cache_key, lambda: self.ask(command), PAST_SECS)
        return history

    async def cached(
        self, name: Hashable, compute: Callable[[], Awaitable[Any]], version: Hashable = None
    ) -> Any:
        """Returns the result of the expensive `compute`, cached under `name` for `COSTLY_SECS`.

        `version` is a cheap sign of changes, such as a count. Another version gets a new result.
        """
        cache_key = self.caller.key, name, self.stale
        return await self._cache.take(cache_key, compute, COSTLY_SECS, version)

    async def ask(self, command: Any) -> Any:
        """Returns the reply to a query, from this node's local state if no leader answers.

        Passes on the other errors of `Broker.call`.
        """
        if not self.stale:
            try:
                return await self._broker.call(self.caller, command, VIEW_TIMEOUT_SECS)
            except ConnectionFailed, OutcomeUnknown:
                self.stale = True
            except RequestRefused as error:
                if error.code not in _NO_LEADER_CODES:
                    raise
                self.stale = True
        return await self._broker.call(self.caller, command._replace(stale=True), VIEW_TIMEOUT_SECS)

    async def read_page(self, query: Any) -> tuple[list[Any], bytes | None]:
        """Returns up to `query.limit` rows of a listing, and the cursor for the next rows.

        The node may return short or empty pages before the end of a listing, so this joins several
        pages.
        """
        rows: list[Any] = []
        after = None
        for _ in range(JOINED_COUNT):
            page_rows, after = await self.ask(query)
            rows += page_rows
            if after is None or len(page_rows) >= query.limit:
                break
            query = query._replace(after=after, limit=query.limit - len(page_rows))
        return rows, after

    async def first_pages(self, query: Any) -> list[Any]:
        """Returns the replies to a listing's query, up to its end or `JOINED_COUNT` of them."""
        pages = [await self.ask(query)]
        while pages[-1].after is not None and len(pages) < JOINED_COUNT:
            pages.append(await self.ask(query._replace(after=pages[-1].after)))
        return pages

    async def act(self, command: Any) -> Any:
        """Sends a command, or a query that an action relies on, and returns the leader's reply."""
        return await self._broker.call(self.caller, command, ACTION_TIMEOUT_SECS)


class _Cached:
    """An entry of the `AnswerCache`."""

    __slots__ = ("age_secs", "until", "value", "version")

    def __init__(self, value: asyncio.Future[Any], age_secs: float, version: Hashable) -> None:
        self.value = value
        self.version = version
        self.age_secs = age_secs  # the minimum time for which the finished value is cached
        self.until = float("inf")  # the time of expiry, which is set when the value is finished


class AnswerCache:
    """A short-lived cache, so that many open browsers cause only one query to the node."""

    def __init__(self) -> None:
        self._answers: dict[Hashable, _Cached] = {}

    async def take(
        self,
        name: Hashable,
        compute: Callable[[], Awaitable[Any]],
        age_secs: float = AGE_SECS,
        version: Hashable = None,
    ) -> Any:
        """Returns the result that is cached under `name`, or calls `compute` to produce it.

        Concurrent callers share one computation. The result is cached for `age_secs`, or longer if
        it was slow to compute, but only for the same `version`. Errors are not cached.
        """
        loop = asyncio.get_running_loop()
        answer = self._answers.get(name)
        if answer is None or answer.until < loop.time() or answer.version != version:
            self._answers.pop(name, None)
            while len(self._answers) >= CACHED_COUNT_MAX:
                oldest_name = next(iter(self._answers))
                del self._answers[oldest_name]
            answer = _Cached(asyncio.ensure_future(compute()), age_secs, version)
            self._answers[name] = answer
            answer.value.add_done_callback(partial(self._on_computed, name, answer, loop.time()))
        # Cancelling this caller must not cancel the computation, which others may be awaiting.
        return await shielded(answer.value)

    def _on_computed(
        self, name: Hashable, answer: _Cached, began: float, value: asyncio.Future[Any]
    ) -> None:
        """Sets the expiry of a finished entry, or removes it if it failed or is too large."""
        if value.cancelled() or value.exception() is not None or _is_large(value.result()):
            if self._answers.get(name) is answer:
                del self._answers[name]
            return
        now = asyncio.get_running_loop().time()
        cost_based_secs = min(COST_FACTOR * (now - began), COSTLY_AGE_SECS_MAX)
        answer.until = now + max(answer.age_secs, cost_based_secs)

    def forget(self) -> None:
        """Clears the cache, after a change that may have outdated its results."""
        self._answers.clear()


def _is_large(value: object) -> bool:
    return isinstance(value, bytes) and len(value) > CACHED_SIZE_MAX


def command_of(shape: type, properties: Mapping[str, Any], **fixed: Any) -> Any:
    """Builds a command of the class `shape` from JSON properties, as the REST API does.

    `fixed` sets fields of the command directly. Raises Problem if a property is invalid.
    """
    try:
        return with_ids(read_command(shape, properties, fixed))
    except ValueError as error:
        raise BadRequest(str(error)) from None


def queue_of(params: Mapping[str, Any]) -> str | None:
    """Returns the parameter `queue`, or None for all queues.

    Raises Problem if the name is invalid.
    """
    # The query is built only to validate the name.
    query: ListDead = command_of(ListDead, {"queue": params.get("queue") or None})
    return query.queue


def number_of(text: str | None, default: int) -> int:
    """Parses a positive integer parameter, and returns `default` if it is missing or invalid."""
    if text is None or not text.isdecimal() or len(text) > _DIGIT_COUNT_MAX:
        return default
    return int(text) or default


def page_of[T](rows: Sequence[T], params: Params) -> tuple[Sequence[T], dict[str, int]]:
    """Returns the rows that the parameter `page` selects, and the numbers for the pager."""
    last_page = max(1, (len(rows) + PAGE_COUNT - 1) // PAGE_COUNT)
    number = min(number_of(params.get("page"), 1), last_page)
    shown = rows[(number - 1) * PAGE_COUNT : number * PAGE_COUNT]
    return shown, {"count": len(rows), "page": number, "last_page": last_page}


def cursor_text(after: bytes | None) -> str | None:
    """Encodes the cursor of a listing for the browser."""
    return None if after is None else after.hex()


def cursor_of(text: Any) -> bytes | None:
    """Decodes a cursor that `cursor_text` has encoded, or raises Problem."""
    if not text:
        return None
    try:
        return bytes.fromhex(text)
    except TypeError, ValueError:
        raise BadRequest("`after` is not a valid cursor") from None


def id_of(text: str, what: str = "task") -> bytes:
    """Parses the id of a task or a worker, or raises Problem.

    `what` is "task" or "worker", for the error message.
    """
    try:
        return UUID(text).bytes
    except ValueError:
        raise BadRequest(f"invalid {what} id") from None
