"""Answers probes: whether this node is live, has started and is ready for requests, and whether its
cluster can spare a member.

Looks at the node twice a second, because one look does not show a stall.
`stall_detector.py` and `readiness.py` judge what it sees.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol

from cluster.server.monitoring.readiness import NO_LEADER, Readiness
from cluster.server.monitoring.stall_detector import StallDetector
from cluster.vitals import Vitals
from taskq.errors import Refusal
from taskq.quorum import headcount, majority, relied_on, voters
from taskq.results import ClusterStatus

LOOK_SECS = 0.5


class Monitored(Protocol):
    """The part of `cluster/replication`'s Replica that is looked at."""

    def vitals(self) -> Vitals:
        """How far the node has come, and what it owes."""

    def growth_refused(self) -> Refusal | None:
        """Why what grows is refused (the disk is full), or None."""

    def cluster_status(self) -> ClusterStatus:
        """The cluster as this node knows it now."""


class Health:
    """See the module. Each probe returns an empty string for yes, else the reason.

    The node sets `started` when its ports are open, `stopping` and `gateway_trouble`.
    `stall_limit_secs`: see `StallDetector`."""

    def __init__(self, replica: Monitored, stall_limit_secs: float) -> None:
        self._replica = replica
        self._stall_detector = StallDetector(stall_limit_secs)
        self._readiness = Readiness()
        self._readiness_but_for_disk = Readiness()
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._missing = "opening the data folder"
        self.started = False
        self.stopping = False
        self.gateway_trouble: Callable[[], str] = lambda: "this node runs no gateway"

    def watch(self) -> None:
        """Looks now, and twice a second from now on."""
        self._timer = self._loop.call_later(LOOK_SECS, self.watch)
        self._look()

    def stop(self) -> None:
        """Looks no more."""
        if self._timer is not None:
            self._timer.cancel()

    def _look(self) -> None:
        vitals, now = self._replica.vitals(), self._loop.time()
        self._missing = self._missing and self._start_lacks(vitals)
        if not self._missing:
            refusal = self._replica.growth_refused()
            self._stall_detector.look(vitals, now)
            self._readiness.look(vitals, "" if refusal is None else refusal.message, now)
            self._readiness_but_for_disk.look(vitals, "", now)

    def _start_lacks(self, vitals: Vitals) -> str:
        if not self.started:
            return vitals.recovery or "opening the ports"
        return "" if vitals.obstacle else vitals.recovery  # a cluster that is founded has no log

    def live(self) -> str:
        """Whether all waiting work makes progress. A node that starts, stops, recovers or has
        no quorum is live. If the event loop hangs, the probe gets no answer."""
        return "" if self.stopping else self._stall_detector.wedged()

    def started_up(self) -> str:
        """Whether the log is replayed and the ports are open. Once true, it stays true."""
        if self._missing:
            self._look()
        return self._missing

    def ready(self) -> str:
        """Whether requests sent here would be served."""
        return self._lacking(self._readiness)

    def ready_but_for_disk(self) -> str:
        """As `ready`, but a full disk is no obstacle: the node still votes, and serves workers."""
        return self._lacking(self._readiness_but_for_disk)

    def _lacking(self, readiness: Readiness) -> str:
        if self.stopping:
            return "stopping"
        self._look()
        return f"starting: {self._missing}" if self._missing else readiness.lacking()

    def spare(self) -> str:
        """Whether a majority of healthy members would remain if any one member were stopped."""
        if unready := self.ready_but_for_disk():
            return f"this node is not ready: {unready}"
        status = self._replica.cluster_status()
        if not status.leader:
            return NO_LEADER
        members = voters(status.members)
        count = headcount(members)
        if count.spare:
            return ""
        text = f"healthy members: {count.healthy} of {count.members}, needed: {majority(members)}"
        ailing = [
            f"{one.node_id}: {one.state or one.role}" for one in members if not relied_on(one)
        ]
        return "; ".join([text, *ailing])

    def gateway_ready(self) -> str:
        """Whether REST and gRPC requests sent here would be served. `ready` does not ask the
        gateway: a fault that all gateways share must not cut off the node's own clients."""
        return self.ready() or self.gateway_trouble()
