"""`client.schedules`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from taskq.client.asynchronous import AsyncClient


class AsyncSchedules:
    """For asyncio code."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client


class Schedules:
    """For programs without an event loop."""

    def __init__(self, core: AsyncSchedules) -> None:
        self.core = core
