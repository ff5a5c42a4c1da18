"""Stops workers for operators. Once the order is applied, the worker's parked claims are refused,
so an idle worker learns of it at once."""

from __future__ import annotations

from typing import Any

from cluster.server.requests.replica import ReplicaPort
from cluster.server.requests.requester import Requester, Tag
from cluster.server.waiting.parked_claims import ParkedClaims
from taskq.errors import Refusal


class Stops:
    """See the module. Results of its proposals come to `deliver`, with the tag (session, its
    tag)."""

    def __init__(self, replica: ReplicaPort, claims: ParkedClaims) -> None:
        self._replica = replica
        self._claims = claims

    def stop(self, session: Requester, tag: Tag) -> None:
        """Proposes a `StopWorker`. Called on the leader."""
        self._replica.propose(tag.request.command, self, (session, tag))

    def deliver(self, tag: tuple[Requester, Tag], value: Any) -> None:
        """The result of the order."""
        session, request = tag
        if not isinstance(value, Refusal):
            self._claims.stopped(request.request.command.worker_id)
        session.deliver(request, value)
