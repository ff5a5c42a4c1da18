"""Tracks each worker's connection, so that cancellations can be pushed to the worker.

A worker also learns of a cancellation from the answer to its next heartbeat. So if a worker is
missing here, its cancellations are only delayed.
"""

from collections.abc import Iterable

from cluster.server.requests.requester import Requester
from taskq.commands import CancelRequested
from taskq.limits import WORKER_COUNT_MAX
from taskq.machine.live.state import CancelWanted


class WorkerLinks:
    """Maps each worker's id to the session of its latest claim, registration or heartbeat."""

    __slots__ = ("_links",)

    def __init__(self) -> None:
        self._links: dict[bytes, Requester] = {}

    def __len__(self) -> int:
        return len(self._links)

    def note(self, worker_id: bytes, session: Requester) -> None:
        """Records that a worker uses this session."""
        previous = self._links.get(worker_id)
        if previous is session:
            return
        if previous is not None:
            previous.workers.pop(worker_id, None)
        elif len(self._links) >= WORKER_COUNT_MAX:
            # Evict a worker, from this session if possible. A client that invents many worker ids
            # then harms mainly itself.
            candidates = session.workers or self._links
            self.forget(next(iter(candidates)))
        self._links[worker_id] = session
        session.workers[worker_id] = None

    def forget(self, worker_id: bytes) -> None:
        """Removes a worker."""
        session = self._links.pop(worker_id, None)
        if session is not None:
            session.workers.pop(worker_id, None)

    def drop(self, session: Requester) -> None:
        """Removes all workers of a session whose connection was lost."""
        for worker_id in session.workers:
            del self._links[worker_id]
        session.workers.clear()

    def push_cancels(self, cancels: Iterable[CancelWanted]) -> None:
        """Sends each cancellation to the task's worker, if the worker is connected to this node."""
        for cancellation in cancels:
            session = self._links.get(cancellation.worker_id)
            if session is not None:
                session.push(CancelRequested(cancellation.task_id, cancellation.token))
