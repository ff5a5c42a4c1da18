"""Registers a worker again that was removed as dead and now sends claims or heartbeats.

Without this, the worker would be known without its name and with the default interval. If it died
again, its tasks would wait for longer than it had asked for. Every node keeps the registrations of
dead workers (`taskq/machine/live/worker.py`), so the next leader has them, too. A worker that an
operator had stopped is stopped again.
"""

from __future__ import annotations

from typing import Any

from cluster.server.requests.replica import ReplicaPort


class Registrations:
    """See the module. Results of its proposals come to `deliver`, which ignores them."""

    def __init__(self, replica: ReplicaPort) -> None:
        self._replica = replica

    def renew(self, worker_id: bytes) -> None:
        """Called on the leader, before a claim or heartbeat of the worker is proposed."""
        for command in self._replica.machine.recall_worker(worker_id):
            self._replica.propose(command, self, None)

    def deliver(self, tag: None, value: Any) -> None:
        """Does nothing. If there is no place for the worker, its claim is refused as well."""
