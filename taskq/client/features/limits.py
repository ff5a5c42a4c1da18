"""`client.limits`: rates and concurrency that hold over all workers."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING

from taskq.client.blocking_methods import blocking, run_for
from taskq.client.calls.moment import Duration, datetime_of, duration_ms
from taskq.client.features.status import status_of
from taskq.client.features.terms import as_count
from taskq.client.warning import warn_caller
from taskq.messages.flow import CloseLimit, DeleteLimit, ListLimits, PutLimit
from taskq.primitives.exact import exact
from taskq.text.duration import duration_warning
from taskq.text.rate import parse_rate, rate_text

if TYPE_CHECKING:
    from taskq.client.asynchronous import AsyncClient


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


def _put_command(name: str, rate: str | float | None, concurrency: int | None) -> PutLimit:
    at_once = 0 if concurrency is None else as_count(concurrency, "concurrency")
    count, period_ms = (0, 1_000) if rate is None else parse_rate(str(exact(rate)))
    warn_caller(duration_warning(str(rate)))
    return PutLimit(name, count, period_ms, at_once)


class AsyncLimits:
    """`Limits` for asyncio code."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client

    async def put(
        self, name: str, *, rate: str | float | None = None, concurrency: int | None = None
    ) -> None:
        """See `Limits.put`."""
        await self._client.call(_put_command(name, rate, concurrency))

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

    def put(
        self, name: str, *, rate: str | float | None = None, concurrency: int | None = None
    ) -> None:
        """Creates a limit, or replaces both of its numbers; None means no bound.

        `rate`: how many runs may start, such as `"500/m"` or `"3/10s"`; a number is per second.
        `concurrency`: how many may run at once. Raises ValueError.
        """
        # The command is made in the caller's thread, so that a warning names the caller's line.
        run_for(self.core, self.core._client.call(_put_command(name, rate, concurrency)))

    delete = blocking(AsyncLimits.delete)
    close = blocking(AsyncLimits.close)
    open = blocking(AsyncLimits.open)
    list = blocking(AsyncLimits.list)

    def __iter__(self) -> Iterator[str]:
        return (limit.name for limit in self.list())

    def __getitem__(self, name: str) -> LimitStatus:
        return {limit.name: limit for limit in self.list()}[name]
