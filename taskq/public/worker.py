"""The public names of a worker's main process. Its pool processes do not load this module."""

from taskq.client.leases.heartbeats import WorkerLost
from taskq.worker.worker import Worker

__all__ = ["Worker", "WorkerLost"]
