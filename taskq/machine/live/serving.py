"""Which queues each worker serves, as its last claim said.

It is no part of the state: claims that wait are in no log entry. The leader notes them; a restart
or another leader begins with nothing, and hears of a worker with its next claim. `apply` never
depends on it.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

# Pairs of a worker and a queue that are remembered, some 200 bytes each. Beyond them the workers
# that were noted first are forgotten.
PAIR_COUNT_MAX = 100_000


class Serving:
    """See the module."""

    __slots__ = ("_pair_count", "_queues", "_workers")

    def __init__(self) -> None:
        self._queues: dict[bytes, list[str]] = {}
        self._workers: dict[str, dict[bytes, None]] = {}
        self._pair_count = 0

    def __len__(self) -> int:
        """How many workers have been heard."""
        return len(self._queues)

    def note(self, worker_id: bytes, queues: list[str]) -> None:
        """A worker claims from these queues. Mostly it did so before."""
        if self._queues.get(worker_id) == queues:
            return
        self.forget(worker_id)
        self._queues[worker_id] = queues
        self._pair_count += len(queues)
        for queue in queues:
            self._workers.setdefault(queue, {})[worker_id] = None
        while self._pair_count > PAIR_COUNT_MAX:
            self.forget(next(iter(self._queues)))

    def forget(self, worker_id: bytes) -> None:
        """The worker is gone."""
        queues = self._queues.pop(worker_id, [])
        self._pair_count -= len(queues)
        for queue in set(queues):
            workers = self._workers[queue]
            del workers[worker_id]
            if not workers:
                del self._workers[queue]

    def queues_of(self, worker_id: bytes) -> Sequence[str]:
        """The queues in the order in which the worker looks into them; none if it is not heard."""
        return self._queues.get(worker_id, ())

    def workers_of(self, queue: str) -> Collection[bytes]:
        """The workers that serve a queue."""
        return self._workers.get(queue, ())
