"""Deregistrations of workers. First the worker's waiting claims end, so that they take no task.

    deregister arrives --> parked claims answered empty --> proposed --> applied

If such a claim were woken later, it would register the worker again, and lease a task to a worker
that is gone. The deregistration itself gives back the tasks that the worker has
(`taskq/machine/rules/advance.py`). A claim that is in the log just now and finds no task is not
parked again (`ParkedClaims.withdraw`).
"""

from __future__ import annotations

from typing import Any

from cluster.server.requests.replica import ReplicaPort
from cluster.server.requests.requester import Requester, Tag
from cluster.server.waiting.parked_claims import ParkedClaims


class Deregistrations:
    """See the module. Results of its proposals come to `deliver`, with the tag (session, its
    tag)."""

    def __init__(self, replica: ReplicaPort, claims: ParkedClaims) -> None:
        self._replica = replica
        self._claims = claims

    def deregister(self, session: Requester, tag: Tag) -> None:
        """Proposes a `DeregisterWorker`. Called on the leader."""
        command = tag.request.command
        self._claims.withdraw(command.worker_id)
        self._replica.propose(command, self, (session, tag))

    def deliver(self, tag: tuple[Requester, Tag], value: Any) -> None:
        """The result of a deregistration."""
        session, request = tag
        self._claims.withdrawn(request[1].command.worker_id)
        session.deliver(request, value)
