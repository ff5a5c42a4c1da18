"""The clients with which programs talk to a cluster.

`AsyncClient` is for asyncio code, and `Client` is its blocking wrapper. Importing this package
starts no thread and opens no connection.
"""

from typing import TYPE_CHECKING

from taskq.loading import attribute_finder

if TYPE_CHECKING:
    from taskq.client.asynchronous import AsyncClient
    from taskq.client.blocking import Client
else:
    __getattr__ = attribute_finder(
        __name__, AsyncClient="taskq.client.asynchronous", Client="taskq.client.blocking"
    )

__all__ = ["AsyncClient", "Client"]
