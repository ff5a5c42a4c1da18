"""`client.limits`, `client.lanes` and `client.blocks`: what decides whether a ready task starts."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime

from taskq.client.calls.moment import Duration, datetime_of, duration_ms, wall_ms
from taskq.client.core import (
    ClientPart,
    blocking,
)
from taskq.client.submitting.terms import as_count
from taskq.client.views import status_of
from taskq.messages.flow import (
    BlockTasks,
    CloseLimit,
    DeleteLimit,
    ListBlocks,
    ListLanes,
    ListLimits,
    PutLimit,
    UnblockTasks,
    WeighLane,
)
from taskq.primitives.exact import exact
from taskq.text.duration import duration_warning
from taskq.text.rate import parse_rate, rate_text
from taskq.warning import warn_caller


@dataclass(frozen=True, slots=True)
class LimitStatus:
    """A limit. `started`: runs in its last period. `waiting`: its ready tasks. `holding`: empty if
    one could start, else `limit_full`, `rate_used` or `limit_closed`; the last two end at `until`.
    """

    name: str
    rate: str | None
    concurrency: int | None
    running: int
    started: int
    waiting: int
    holding: str
    until: datetime | None
    note: str


class AsyncLimits(ClientPart):
    """`Limits` for asyncio code."""

    async def put(
        self, name: str, *, rate: str | float | None = None, concurrency: int | None = None
    ) -> None:
        """Creates a limit, or replaces both of its numbers; None means no bound.

        `rate`: how many runs may start, such as `"500/m"` or `"3/10s"`; a number is per second.
        `concurrency`: how many may run at once. Raises ValueError.
        """
        at_once = 0 if concurrency is None else as_count(concurrency, "concurrency")
        count, period_ms = (0, 1_000) if rate is None else parse_rate(str(exact(rate)))
        warn_caller(duration_warning(str(rate)))
        await self._client.call(PutLimit(name, count, period_ms, at_once))

    async def delete(self, name: str) -> None:
        """Deletes a limit and releases its tasks. New tasks that name it are refused. Raises
        NotFound."""
        await self._client.call(DeleteLimit(name))

    async def close(self, name: str, duration: Duration, *, note: str = "") -> None:
        """No task of the limit starts for `duration`. Raises NotFound."""
        await self._client.call(CloseLimit(name, duration_ms(duration, "duration"), note))

    async def open(self, name: str) -> None:
        """Opens a closed limit before its time. Raises NotFound."""
        await self._client.call(CloseLimit(name, 0))

    async def list(self) -> list[LimitStatus]:
        """All limits, by name."""
        return [
            status_of(
                LimitStatus,
                view,
                rate=rate_text(view.rate, view.period_ms) if view.rate else None,
                concurrency=view.concurrency or None,
                until=datetime_of(view.until_wall_ms),
            )
            async for page in self._client.pages(ListLimits())
            for view in page
        ]


class Limits:
    """`client.limits`: rates and concurrency that hold over all workers."""

    def __init__(self, core: AsyncLimits) -> None:
        self.core = core

    put = blocking(AsyncLimits.put)
    delete = blocking(AsyncLimits.delete)
    close = blocking(AsyncLimits.close)
    open = blocking(AsyncLimits.open)
    list = blocking(AsyncLimits.list)

    def __iter__(self) -> Iterator[str]:
        return (limit.name for limit in self.list())

    def __getitem__(self, name: str) -> LimitStatus:
        return {limit.name: limit for limit in self.list()}[name]


@dataclass(frozen=True, slots=True)
class LaneStatus:
    """A lane of a queue; without `queue`, a lane that only has a weight. `waiting`: its ready
    tasks. `holding`: if none of them can start, the `code` of a `WaitReason`. `rate`: the slowest
    `lane_rate` of its tasks, under which `started` runs began in the last period."""

    lane: str
    queue: str | None
    weight: int
    concurrency: int | None
    running: int
    waiting: int
    holding: str
    rate: str | None = None
    started: int = 0


class AsyncLanes(ClientPart):
    """`Lanes` for asyncio code."""

    async def weight(self, lane: str | int, weight: int) -> None:
        """Gives a lane `weight` times the share of others, in all queues: 1 to 1,000."""
        await self._client.call(WeighLane(str(exact(lane)), weight))

    async def list(self, *, queue: str | None = None, limit: int | None = None) -> list[LaneStatus]:
        """Lanes that have tasks or a weight, by queue and name; at most `limit`."""
        return [
            status_of(
                LaneStatus,
                view,
                queue=view.queue or None,
                concurrency=view.concurrency or None,
                rate=rate_text(view.rate, view.period_ms) if view.rate else None,
            )
            async for page in self._client.pages(ListLanes(queue), limit)
            for view in page
        ]


class Lanes:
    """`client.lanes`: tenants that share the workers of a queue by time worked."""

    def __init__(self, core: AsyncLanes) -> None:
        self.core = core

    weight = blocking(AsyncLanes.weight)
    list = blocking(AsyncLanes.list)


@dataclass(frozen=True, slots=True)
class BlockStatus:
    """A block of a task `name`, a `lane`, or both. `waiting`: ready tasks that it holds."""

    name: str
    lane: str
    since: datetime | None
    until: datetime | None
    note: str
    waiting: int


class AsyncBlocks(ClientPart):
    """`Blocks` for asyncio code."""

    async def put(
        self,
        name: str = "",
        *,
        lane: str | int = "",
        until: datetime | None = None,
        note: str = "",
    ) -> None:
        """Tasks of this name, this lane, or both do not start, in any queue. Runs continue."""
        until_wall_ms = 0 if until is None else wall_ms(until, "until")
        await self._client.call(BlockTasks(name, str(exact(lane)), until_wall_ms, note))

    async def lift(self, name: str = "", *, lane: str | int = "") -> None:
        """Lifts the block of exactly this name and lane. Raises NotFound."""
        await self._client.call(UnblockTasks(name, str(exact(lane))))

    async def list(self) -> list[BlockStatus]:
        """All blocks, by name and lane."""
        return [
            status_of(
                BlockStatus,
                view,
                since=datetime_of(view.since_wall_ms),
                until=datetime_of(view.until_wall_ms),
            )
            async for page in self._client.pages(ListBlocks())
            for view in page
        ]


class Blocks:
    """`client.blocks`: kinds of task that do not start until they are unblocked."""

    def __init__(self, core: AsyncBlocks) -> None:
        self.core = core

    put = blocking(AsyncBlocks.put)
    lift = blocking(AsyncBlocks.lift)
    list = blocking(AsyncBlocks.list)
