"""`client.maps`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from taskq.client.asynchronous import AsyncClient


class AsyncMaps:
    """For asyncio code."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client


class Maps:
    """For programs without an event loop."""

    def __init__(self, core: AsyncMaps) -> None:
        self.core = core
