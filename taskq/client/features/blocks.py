"""`client.blocks`: kinds of task that do not start until they are unblocked."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING

from taskq.client.blocking_methods import blocking
from taskq.client.calls.moment import datetime_of, wall_ms
from taskq.client.features.status import status_of
from taskq.messages.flow import BlockTasks, ListBlocks, UnblockTasks
from taskq.primitives.exact import exact

if TYPE_CHECKING:
    from taskq.client.asynchronous import AsyncClient


@dataclass(frozen=True, slots=True)
class BlockStatus:
    """A block of a task `name`, a `lane`, or both. `waiting`: ready tasks that it holds."""

    name: str
    lane: str
    since: datetime | None
    until: datetime | None
    note: str
    waiting: int


class AsyncBlocks:
    """`Blocks` for asyncio code."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client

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
