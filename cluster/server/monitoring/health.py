"""Answers probes: whether this node is live, has started and is ready for requests, and whether its
cluster can spare a member.

Looks at the node twice a second, because one look does not show a stall.
`Readiness` and `StallDetector` judge what it sees. They have no clock of their own.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol

from cluster.server.monitoring.http_port import PageMaker, probe
from cluster.vitals import Vitals
from taskq.errors import Refusal
from taskq.membership.quorum import headcount, majority, relied_on, voters
from taskq.results import ClusterStatus, MemberRole

LOOK_SECS = 0.5
# An empty node has heard of an existing cluster after so long.
FOUNDING_SECS = 10.0


class Monitored(Protocol):
    """The part of `cluster/replication`'s Replica that is looked at."""

    def vitals(self) -> Vitals:
        """How far the node has come, and what it owes."""

    def growth_refused(self) -> Refusal | None:
        """Why what grows is refused (the disk is full), or None."""

    def cluster_status(self) -> ClusterStatus:
        """The cluster as this node knows it now."""


class Health:
    """Watches one node. Each probe returns an empty string for yes, else the reason.

    The node sets `started` when its ports are open, `stopping` and `gateway_trouble`.
    `stall_limit_secs`: see `StallDetector`."""

    def __init__(self, replica: Monitored, stall_limit_secs: float) -> None:
        self._replica = replica
        self._stall_detector = StallDetector(stall_limit_secs)
        self._readiness = Readiness()
        self._readiness_but_for_disk = Readiness()
        self._loop = asyncio.get_running_loop()
        self._made_at = self._loop.time()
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

    def ready_or_founding(self) -> str:
        """As `ready_but_for_disk`, but also if the node waits in vain to found the cluster. The
        others may have a wrong image, and a StatefulSet replaces a pod only when those after it
        are ready. The first node is never ready like this, so neither is the StatefulSet. Nor
        is a node that others refuse, because they may be a cluster that it cannot join."""
        why = self.ready_but_for_disk()
        if not why or self.stopping or self._loop.time() < self._made_at + FOUNDING_SECS:
            return why
        status = self._replica.cluster_status()
        if any(one.condition for one in status.members):
            return why
        later = [(one.node_id, one.role) for one in status.members[1:]]
        return "" if (status.node_id, MemberRole.FOUNDING) in later else why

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


def probes(health: Health) -> dict[str, PageMaker]:
    """The pages for probes. They are there from the start, before there are metrics."""
    return {
        "/livez": probe(health.live),
        "/readyz": probe(health.ready),
        "/readyz?exclude=disk": probe(health.ready_but_for_disk),
        "/readyz?exclude=disk,founding": probe(health.ready_or_founding),
        "/sparez": probe(health.spare),
        "/startupz": probe(health.started_up),
        "/gatewayz": probe(health.gateway_ready),
    }


# A node that was behind is ready when it has kept up for this time. Seconds.
HELD_SECS = 1.0
# A node stays ready if it is behind, or knows no leader, for less than this: an election, or a
# burst of entries, is soon over. Seconds.
GRACE_SECS = 5.0
# A node under load may always be so far behind the leader's commit index. Entries.
LAG_MAX = 1_000
# A longer time between two looks counts as this: the process may have been stopped. Seconds.
READY_LOOK_SECS_MAX = 0.75

LOST_LOG = "has no vote until it has caught up: it lost its log, or is not a member yet"
NO_LEADER = "no leader is known"


class Readiness:
    """Decides whether requests should be sent to a node.

        not ready --whole and caught up for 1 s; a leader at once--> ready
        ready --cannot serve (stopping, removed, disk, log lost)--> not ready, at once
              --no leader known, or behind, for 5 s--> not ready

    So an election makes no node unready. A node that was just started becomes ready only after it
    has kept up for a while.
    """

    def __init__(self) -> None:
        self._ready = False
        self._looked_at: float | None = None
        self._held_secs = 0.0  # how long it has been behind, or has kept up
        self._lacks = ""

    def look(self, vitals: Vitals, refusal: str, now: float) -> None:
        """Takes the node's vitals at `now`, in seconds. Called at least twice a second. `refusal`:
        why new tasks are refused (the disk is full), or empty."""
        passed = 0.0 if self._looked_at is None else now - self._looked_at
        passed = min(max(passed, 0.0), READY_LOOK_SECS_MAX)
        self._looked_at = now
        cannot = vitals.obstacle or refusal
        cannot = cannot or (LOST_LOG if vitals.lost_log else "")
        before, self._lacks = self._lacks, cannot or _waits_for(vitals)
        if bool(before) != bool(self._lacks):
            self._held_secs = 0.0
        else:
            self._held_secs += passed
        if cannot:
            self._ready = False
        elif self._lacks:
            self._ready = self._ready and self._held_secs < GRACE_SECS
        else:
            self._ready = self._ready or vitals.leads or self._held_secs >= HELD_SECS

    def lacking(self) -> str:
        """Why it is not ready, or empty."""
        if self._ready:
            return ""
        return self._lacks or f"caught up for {self._held_secs:.1f} s; ready after {HELD_SECS:g} s"


def _waits_for(vitals: Vitals) -> str:
    """What is missing and may come by itself within a moment; or empty."""
    if not vitals.leader:
        return NO_LEADER
    behind = vitals.target - vitals.applied
    if behind > LAG_MAX:
        return f"{behind} entries behind the leader"
    return ""


# Between two looks at most this time counts. A machine that was suspended has not stood still.
# Seconds.
STALL_LOOK_SECS_MAX = 1.0

DRIVER = "the replication loop makes no progress"
LOG = "a write to the log is stalled"
STATE = "a write to the state is stalled"
ENTRIES = "the applied index does not advance, although a majority is available"


class StallDetector:
    """Detects a wedged node: work that should move has stood still for `limit_secs` (A14).

        driver     runs at least four times a second
        log, state a write that has begun comes to an end
        entries    committed entries are applied; if a majority can take them, proposed entries are
                   committed

    A node without a quorum, one that opens its folder again and one that waits for a snapshot are
    not wedged: a restart would not help them.
    """

    def __init__(self, limit_secs: float) -> None:
        self._limit_secs = limit_secs
        self._looked_at: float | None = None
        self._seen: dict[str, tuple[int, ...]] = {}
        self._still_secs: dict[str, float] = {}

    def look(self, vitals: Vitals, now: float) -> None:
        """Takes the node's vitals at `now`, in seconds. Called at least twice a second."""
        passed = 0.0 if self._looked_at is None else now - self._looked_at
        passed = min(max(passed, 0.0), STALL_LOOK_SECS_MAX)
        self._looked_at = now
        owed = {} if vitals.obstacle else _owed(vitals)
        for what, moved in owed.items():
            still = self._still_secs.get(what, 0.0) + passed
            self._still_secs[what] = still if self._seen.get(what) == moved else 0.0
        self._still_secs = {what: secs for what, secs in self._still_secs.items() if what in owed}
        self._seen = owed

    def wedged(self) -> str:
        """What has stood still for too long, and for how long; or empty."""
        for what, secs in self._still_secs.items():
            if secs >= self._limit_secs:
                return f"{what}, for {secs:.0f} s"
        return ""


def _owed(vitals: Vitals) -> dict[str, tuple[int, ...]]:
    """Work that should move -> numbers that change when it does."""
    owed: dict[str, tuple[int, ...]] = {DRIVER: (vitals.rounds,)}
    for what, (writing, ended) in zip((LOG, STATE), vitals.writes, strict=True):
        if writing:
            owed[what] = (ended,)
    if vitals.owed:
        owed[ENTRIES] = vitals.moved
    return owed
