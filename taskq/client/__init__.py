"""The clients with which programs talk to a cluster.

`AsyncClient` is for asyncio code, and `Client` is its blocking wrapper. Importing this package
starts no thread and opens no connection.
"""

from taskq.client.asynchronous import AsyncClient
from taskq.client.blocking import Client

__all__ = ["AsyncClient", "Client"]
