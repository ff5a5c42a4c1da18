"""`client.lanes`: tenants that share the workers of a queue by time worked."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from taskq.client.blocking_methods import blocking
from taskq.client.features.status import status_of
from taskq.messages.flow import ListLanes, WeighLane
from taskq.primitives.exact import exact
from taskq.text.rate import rate_text

if TYPE_CHECKING:
    from taskq.client.asynchronous import AsyncClient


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


class AsyncLanes:
    """`Lanes` for asyncio code."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client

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
