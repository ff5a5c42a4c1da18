"""The client's interface to flow control, which decides when a ready task may start.

- `client.limits`: a limit is a named rate or concurrency that applies across all workers.
- `client.lanes`: a lane is a tenant of a queue. The lanes of a queue share its workers.
- `client.blocks`: a block stops the tasks of a given name or lane from starting.

Each has an async class with the implementation, and a blocking wrapper.
"""

import builtins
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
from taskq.text.rate import parse_new_rate, rate_text


@dataclass(frozen=True, slots=True)
class LimitStatus:
    """The settings and current use of a limit.

    - `started`: how many runs have started within the last period of its rate.
    - `waiting`: how many of its tasks are ready.
    - `holding`: the reason why the limit is holding tasks back: `limit_full`, `rate_used` or
      `limit_closed`. The field is empty if a task could start.
    - `until`: when `rate_used` or `limit_closed` ends.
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
        """Creates a limit, or replaces its rate and concurrency.

        - `name`: the limit's name.
        - `rate`: how many runs may start, such as `"500/m"` or `"3/10s"`. A number means runs per
          second, and None means unlimited.
        - `concurrency`: how many tasks may run at once. None means unlimited.

        Raises ValueError if a value is invalid.
        """
        # In the protocol, a count of 0 means unlimited.
        running_max = 0 if concurrency is None else as_count(concurrency, "concurrency")
        if rate is None:
            count = 0
            period_ms = 1_000  # Has no effect, because the count is unlimited.
        else:
            # `exact` converts an enum member to its value. `str` alone might return its name.
            count, period_ms = parse_new_rate(str(exact(rate)))
        await self._client.call(PutLimit(name, count, period_ms, running_max))

    async def delete(self, name: str) -> None:
        """Deletes the limit `name`. Existing tasks that use the limit are no longer restricted.

        New tasks that use the limit are refused. Raises NotFound if there is no such limit.
        """
        await self._client.call(DeleteLimit(name))

    async def close(self, name: str, duration: Duration, *, note: str = "") -> None:
        """Temporarily stops the tasks of a limit from starting.

        - `name`: the limit's name.
        - `duration`: how long the limit stays closed.
        - `note`: the reason, which is shown in the limit's status.

        Raises NotFound if there is no such limit.
        """
        await self._client.call(CloseLimit(name, duration_ms(duration, "duration"), note))

    async def open(self, name: str) -> None:
        """Reopens the closed limit `name` early. Raises NotFound if there is no such limit."""
        await self._client.call(CloseLimit(name, 0))  # A duration of 0 opens the limit.

    async def list(self) -> builtins.list[LimitStatus]:
        """Returns all limits, sorted by name."""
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
    """Manages cluster-wide rate and concurrency limits. It is available as `client.limits`.

    For example:

        client.limits.put("mail-api", rate="500/m", concurrency=10)
        client.submit("emails", b"ann@example.com", limits=["mail-api"])
    """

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
        by_name = {limit.name: limit for limit in self.list()}
        return by_name[name]


@dataclass(frozen=True, slots=True)
class LaneStatus:
    """The status of a lane in one queue.

    - `queue`: the queue, or None for a lane that has a weight but no tasks.
    - `waiting`: how many of its tasks are ready.
    - `holding`: if none of those tasks can start, the reason as a `WaitReason.code`.
    - `rate`: the slowest `lane_rate` among its tasks.
    - `started`: how many runs have started within the last period of that rate.
    """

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
        """Sets a lane's share of the workers, in all queues.

        - `lane`: the lane's name.
        - `weight`: from 1 to 1,000. A lane with weight 2 gets twice the share of a normal lane.
        """
        await self._client.call(WeighLane(str(exact(lane)), weight))

    async def list(
        self, *, queue: str | None = None, limit: int | None = None
    ) -> builtins.list[LaneStatus]:
        """Returns the lanes that have tasks or a weight, sorted by queue and name.

        - `queue`: only the lanes of this queue.
        - `limit`: the maximum number of lanes.
        """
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
    """Manages the tenants that share a queue's worker time. It is available as `client.lanes`."""

    def __init__(self, core: AsyncLanes) -> None:
        self.core = core

    weight = blocking(AsyncLanes.weight)
    list = blocking(AsyncLanes.list)


@dataclass(frozen=True, slots=True)
class BlockStatus:
    """A block on a task `name`, on a `lane`, or on the combination of both.

    `waiting` is the number of ready tasks that the block holds back.
    """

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
        """Stops matching tasks from starting, in all queues. Running tasks continue.

        - `name`: block the tasks with this name.
        - `lane`: block the tasks in this lane. If you also pass `name`, a task must match both.
        - `until`: when the block ends. By default it lasts until it is lifted.
        - `note`: the reason, which is shown in the block's status.
        """
        until_wall_ms = 0 if until is None else wall_ms(until, "until")
        await self._client.call(BlockTasks(name, str(exact(lane)), until_wall_ms, note))

    async def lift(self, name: str = "", *, lane: str | int = "") -> None:
        """Removes the block with exactly this `name` and `lane`, or raises NotFound."""
        await self._client.call(UnblockTasks(name, str(exact(lane))))

    async def list(self) -> builtins.list[BlockStatus]:
        """Returns all blocks, sorted by name and lane."""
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
    """Blocks and unblocks tasks by name or lane. It is available as `client.blocks`."""

    def __init__(self, core: AsyncBlocks) -> None:
        self.core = core

    put = blocking(AsyncBlocks.put)
    lift = blocking(AsyncBlocks.lift)
    list = blocking(AsyncBlocks.list)
