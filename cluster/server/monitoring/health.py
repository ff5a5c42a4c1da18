"""Answers health probes, such as the liveness, startup and readiness probes of Kubernetes.

`Health` polls the node's progress (`Vitals`) twice a second, because a single sample cannot show a
stall. `Readiness` and `StallDetector` evaluate the samples. Neither reads a clock: each sample is
passed in with its time.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Protocol

from cluster.server.monitoring.http_port import PageMaker, probe, requiring
from cluster.vitals import Vitals
from taskq.errors import Refusal
from taskq.membership.quorum import headcount, majority, relied_on, voters
from taskq.results import ClusterStatus, MemberRole

# The polling interval.
POLL_SECS = 0.5
# If a cluster already exists, a new, empty node will have discovered it within this time.
FOUNDING_SECS = 10.0


class Monitored(Protocol):
    """The methods of the node's replica that the health checks use."""

    def vitals(self) -> Vitals:
        """Returns the node's progress and its pending work."""

    def growth_refused(self) -> Refusal | None:
        """Returns a refusal if the disk is too full for new tasks."""

    def cluster_status(self) -> ClusterStatus:
        """Returns this node's current view of the cluster."""


class Health:
    """Monitors one node. Each check returns "" if it passes, and otherwise the reason why not.

    The liveness check fails once some work has been stalled for `stall_limit_secs`.
    """

    def __init__(self, replica: Monitored, stall_limit_secs: float) -> None:
        self._replica = replica
        self._stall_detector = StallDetector(stall_limit_secs)
        self._readiness = Readiness()
        self._readiness_but_for_disk = Readiness()
        self._loop = asyncio.get_running_loop()
        self._created_at = self._loop.time()
        self._timer: asyncio.TimerHandle | None = None
        self._startup_step = "opening the data folder"  # the current startup step; "" after startup
        # Why this node has not caught up since it started, or "" once it has.
        self._why_not_caught_up = "starting"
        # The node sets the remaining attributes.
        self.started = False  # whether the ports are open
        self.stopping = False
        self.gateway_trouble: Callable[[], str] = lambda: "this node runs no gateway"

    def watch(self) -> None:
        """Polls the node now, and schedules the next poll."""
        self._timer = self._loop.call_later(POLL_SECS, self.watch)
        self._poll()

    def stop(self) -> None:
        """Stops polling."""
        if self._timer is not None:
            self._timer.cancel()

    def _poll(self) -> None:
        """Takes a sample of the node's vitals, and updates all checks."""
        vitals = self._replica.vitals()
        now = self._loop.time()
        if self._startup_step:
            self._startup_step = self._current_startup_step(vitals)
        if not self._startup_step:
            refusal = self._replica.growth_refused()
            self._stall_detector.add_sample(vitals, now)
            self._readiness.add_sample(vitals, "" if refusal is None else refusal.message, now)
            self._readiness_but_for_disk.add_sample(vitals, "", now)
            if self._why_not_caught_up and not vitals.obstacle:
                self._why_not_caught_up = vitals.behind

    def _current_startup_step(self, vitals: Vitals) -> str:
        """Returns the startup step that is in progress, or "" if startup is complete."""
        if not self.started:
            return vitals.recovery or "opening the ports"
        if vitals.obstacle:
            # Something keeps the node from serving: for example, it waits to found a cluster and
            # has no log to replay. The readiness check reports that, so startup counts as complete.
            return ""
        return vitals.recovery

    def live(self) -> str:
        """Checks that all pending work is making progress.

        A node that is starting, stopping, recovering or without a quorum counts as live. If the
        event loop hangs, the probe gets no answer at all.
        """
        return "" if self.stopping else self._stall_detector.why_stalled()

    def started_up(self) -> str:
        """Checks that the log is replayed and the ports are open. Once passed, it always passes."""
        if self._startup_step:
            self._poll()
        return self._startup_step

    def ready(self) -> str:
        """Checks that this node can serve requests."""
        return self._check_readiness(self._readiness)

    def ready_but_for_disk(self) -> str:
        """Checks readiness, ignoring a full disk. Such a node still votes and serves workers."""
        return self._check_readiness(self._readiness_but_for_disk)

    def ready_or_founding(self) -> str:
        """Checks like `ready_but_for_disk`, but also passes a node that waits to found a cluster.

        A new cluster forms only when its initial nodes can reach each other. Suppose that one pod
        fails because of a wrong container image, while the others wait for it. A Kubernetes
        StatefulSet replaces that pod only when all pods with higher numbers are ready, so the
        waiting nodes must pass. There are three exceptions:

        - A node does not pass during its first `FOUNDING_SECS`, because it may yet discover an
          existing cluster.
        - The first node in the list of members does not pass, so that the StatefulSet as a whole
          stays unready.
        - A node does not pass if other nodes refuse it. They may already form a cluster that it
          cannot join.
        """
        reason = self.ready_but_for_disk()
        if not reason or self.stopping:
            return reason
        if self._loop.time() < self._created_at + FOUNDING_SECS:
            return reason
        status = self._replica.cluster_status()
        if any(member.condition for member in status.members):
            return reason  # some member has a problem, such as refusing this node
        members_after_first = [(member.node_id, member.role) for member in status.members[1:]]
        if (status.node_id, MemberRole.FOUNDING) in members_after_first:
            return ""
        return reason

    def caught_up(self, check_ready: Callable[[], str]) -> str:
        """Checks like `check_ready`, and also that this node has caught up since it started.

        A rolling restart waits for this, so that the restarted node could take over. A later lag
        does not fail the check, because a follower can forward requests however far behind it is.
        """
        reason = check_ready()
        if reason or self._readiness_but_for_disk.why_not_ready():
            return reason  # the node is not ready, or passes because it waits to found a cluster
        return self._why_not_caught_up

    def _check_readiness(self, readiness: Readiness) -> str:
        if self.stopping:
            return "stopping"
        self._poll()
        if self._startup_step:
            return f"starting: {self._startup_step}"
        return readiness.why_not_ready()

    def spare(self) -> str:
        """Checks that a healthy majority would remain if any one member were stopped."""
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
        unhealthy = [
            f"{member.node_id}: {member.state or member.role}"
            for member in members
            if not relied_on(member)
        ]
        return "; ".join([text, *unhealthy])

    def gateway_ready(self) -> str:
        """Checks that the node and its gateway process can serve REST and gRPC requests.

        `ready` ignores the gateway, so that a fault in all gateways does not cut off the clients
        that connect to nodes directly.
        """
        return self.ready() or self.gateway_trouble()


def probes(health: Health) -> dict[str, PageMaker]:
    """Returns the probes' HTTP handlers by path. They are served even during startup."""
    readiness_checks = {
        "/readyz": health.ready,
        "/readyz?exclude=disk": health.ready_but_for_disk,
        "/readyz?exclude=disk,founding": health.ready_or_founding,
    }
    readiness_probes = {}
    for target, check in readiness_checks.items():
        readiness_probes[target] = probe(check)
        readiness_probes[requiring(target, "caught-up")] = probe(partial(health.caught_up, check))
    return {
        "/livez": probe(health.live),
        **readiness_probes,
        "/sparez": probe(health.spare),
        "/startupz": probe(health.started_up),
        "/gatewayz": probe(health.gateway_ready),
    }


# A node that was lagging becomes ready after it has kept up for this long.
HELD_SECS = 1.0
# A node stays ready for this long while it lags or knows no leader, because elections and bursts of
# entries are brief.
GRACE_SECS = 5.0
# A node lags if it is more than this many entries behind the leader's commit index.
LAG_MAX = 1_000
# The time between two samples is capped at this, so that time during which the process was
# suspended hardly counts towards `HELD_SECS` or `GRACE_SECS`.
READY_INTERVAL_SECS_MAX = 0.75

LOST_LOG = "has no vote until it has caught up: it lost its log, or is not a member yet"
NO_LEADER = "no leader is known"


class Readiness:
    """Decides whether requests should be sent to a node.

    - A follower becomes ready after keeping up with the leader for 1 second. A leader needs no such
      wait.
    - A node becomes unready immediately if it is stopping, was removed, has a disk problem, or has
      lost its log.
    - A node becomes unready after lagging or knowing no leader for 5 seconds. So a normal election
      does not affect readiness.
    """

    def __init__(self) -> None:
        self._ready = False
        self._sampled_at: float | None = None
        self._unchanged_secs = 0.0  # the time since a problem last appeared or disappeared
        self._problem = ""  # the current problem, or "" if there is none

    def add_sample(self, vitals: Vitals, refusal: str, now: float) -> None:
        """Evaluates a sample taken at `now`, in seconds. Call this at least twice a second.

        `refusal` is the error text for a full disk, or "" if the disk has space.
        """
        elapsed_secs = 0.0 if self._sampled_at is None else now - self._sampled_at
        elapsed_secs = min(max(elapsed_secs, 0.0), READY_INTERVAL_SECS_MAX)
        self._sampled_at = now
        obstacle = vitals.obstacle or refusal
        if not obstacle and vitals.lost_log:
            obstacle = LOST_LOG
        had_problem = bool(self._problem)
        self._problem = obstacle or _temporary_problem(vitals)
        if had_problem != bool(self._problem):
            self._unchanged_secs = 0.0
        else:
            self._unchanged_secs += elapsed_secs
        if obstacle:
            self._ready = False
        elif self._problem:
            self._ready = self._ready and self._unchanged_secs < GRACE_SECS
        else:
            self._ready = self._ready or vitals.leads or self._unchanged_secs >= HELD_SECS

    def why_not_ready(self) -> str:
        """Returns why the node is not ready, or "" if it is ready."""
        if self._ready:
            return ""
        return (
            self._problem
            or f"caught up for {self._unchanged_secs:.1f} s; ready after {HELD_SECS:g} s"
        )


def _temporary_problem(vitals: Vitals) -> str:
    """Returns a problem that is usually temporary (no leader, or lag), or "" if there is none."""
    if not vitals.leader:
        return NO_LEADER
    behind = vitals.target - vitals.applied  # `target` is the commit index of the leader
    if behind > LAG_MAX:
        return f"{behind} entries behind the leader"
    return ""


# The time between two samples is capped at this, so that a suspended machine does not seem stalled.
STALL_INTERVAL_SECS_MAX = 1.0

# The descriptions of the four kinds of stall.
DRIVER = "the replication loop makes no progress"
LOG = "a write to the log is stalled"
STATE = "a write to the state is stalled"
ENTRIES = "the applied index does not advance, although a majority is available"


class StallDetector:
    """Detects work that has made no progress for `limit_secs` (rule A14 in `cluster/DESIGN.md`).

    On a healthy node:

    - The replication loop runs at least four times a second.
    - Every write to the log or the state finishes.
    - Committed entries are applied, and new entries are committed if a majority is available.

    A node is not stalled if it lacks a quorum, is reopening its data folder, or is waiting for a
    snapshot. A restart would not help in those cases.
    """

    def __init__(self, limit_secs: float) -> None:
        self._limit_secs = limit_secs
        self._sampled_at: float | None = None
        # Both are keyed by the description of a stall, such as `LOG`.
        self._seen: dict[str, tuple[int, ...]] = {}  # the progress counters in the last sample
        self._stalled_secs: dict[str, float] = {}  # how long those counters have been unchanged

    def add_sample(self, vitals: Vitals, now: float) -> None:
        """Evaluates a sample taken at `now`, in seconds. Call this at least twice a second."""
        elapsed_secs = 0.0 if self._sampled_at is None else now - self._sampled_at
        elapsed_secs = min(max(elapsed_secs, 0.0), STALL_INTERVAL_SECS_MAX)
        self._sampled_at = now
        pending = {} if vitals.obstacle else _pending_work(vitals)
        for description, progress in pending.items():
            if self._seen.get(description) == progress:
                stalled_secs = self._stalled_secs.get(description, 0.0) + elapsed_secs
            else:
                stalled_secs = 0.0
            self._stalled_secs[description] = stalled_secs
        self._stalled_secs = {
            description: secs
            for description, secs in self._stalled_secs.items()
            if description in pending
        }
        self._seen = pending

    def why_stalled(self) -> str:
        """Describes the stalled work and the duration of the stall. Returns "" if there is none."""
        for description, secs in self._stalled_secs.items():
            if secs >= self._limit_secs:
                return f"{description}, for {secs:.0f} s"
        return ""


def _pending_work(vitals: Vitals) -> dict[str, tuple[int, ...]]:
    """Returns the progress counters of all pending work, keyed by the description of its stall."""
    pending: dict[str, tuple[int, ...]] = {DRIVER: (vitals.rounds,)}
    for description, (is_writing, finished_count) in zip((LOG, STATE), vitals.writes, strict=True):
        if is_writing:
            pending[description] = (finished_count,)
    if vitals.owed:  # entries are waiting to be committed or applied
        pending[ENTRIES] = vitals.moved  # counters that change whenever the node makes progress
    return pending
