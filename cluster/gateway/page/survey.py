"""How the cluster is, for one key: the members, the counts, all queues, and what needs attention.

Every view shows the sentence that comes of it, so it is made once for all of them (`AnswerCache`).
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from cluster.gateway.page.asking import MINUTE_MS, Asker
from taskq.cli.members.status import hiding_a_leader, verdict
from taskq.commands import ExplainQueues, GetStats, ListQueues
from taskq.limits import EXPLAIN_COUNT_MAX, LIST_LIMIT_MAX
from taskq.membership.quorum import relied_on, voters
from taskq.results import Cause, ClusterStatus, History, QueueView, Stats, WaitCode

# Stuck queues that the headline names; the rest are only counted.
NAMED_COUNT = 3
# As far as plots go back.
PAST_HOURS = 6
# For so long the headline mentions failed runs, also if their tasks are gone or have recovered.
FAILED_MINUTES = 5
# A queue that is this far behind needs attention. The alert TaskqQueueBehind has the same bound.
BEHIND_MS = 300_000

GOOD, WARN, BAD = "good", "warn", "bad"
_SHOUTED = re.compile("^[A-Z ]+:")


@dataclass(frozen=True, slots=True)
class Survey:
    """The state of the cluster at one moment, as far as one key may see it."""

    status: ClusterStatus
    stats: Stats
    queues: Sequence[QueueView]
    # The queues that need attention, the farthest behind first: name -> why their tasks wait.
    stuck: dict[str, Cause]
    # Nobody leads, so this is only what the node that was asked knows.
    stale: bool
    # The role of the key, and the pattern of its queues.
    rights: tuple[str, str]
    # Of all queues together.
    past: History
    # Every queue that may be stuck was examined.
    complete: bool

    def head(self) -> dict[str, Any]:
        """What stands above every view."""
        status, stats = self.status, self.stats
        members = list(status.members)
        whole = all(map(relied_on, voters(members)))
        return {
            "now": stats.wall_ms,
            "elapsed": stats.elapsed_ms,
            "totals": stats.totals,
            "states": stats.states,
            "completed": self._lately("completed", 1),
            "failed": self._lately("failed", FAILED_MINUTES),
            "failed_minutes": FAILED_MINUTES,
            "queues": stats.queues,
            "workers": stats.workers,
            "node": status.node_id,
            "leader": status.leader,
            "leader_unknown": bool(hiding_a_leader(status)),
            "stale": self.stale,
            "role": self.rights[0],
            "scope": self.rights[1],
            "cluster": _SHOUTED.sub(
                lambda found: found[0].capitalize(), verdict(status, members, ())
            ),
            "level": BAD if not status.leader else GOOD if whole else WARN,
            "needs": [
                {"queue": name, "level": level_of(cause, BEHIND_MS), "code": cause.code}
                for name, cause in list(self.stuck.items())[:NAMED_COUNT]
            ],
            "need_count": len(self.stuck),
            "needs_complete": self.complete,
            "feature_level": status.level,
            # A key for some queues gets no totals, so it cannot rule workflows out.
            "may_have_workflows": not self.stats.totals or "steps" in self.stats.totals,
        }

    def _lately(self, name: str, minutes: int) -> int:
        """The sum of a series of the history, over the last steps that are recent."""
        past = self.past
        if not past.times:
            return 0
        since = self.stats.wall_ms - (minutes + 1) * past.step_ms
        steps = list(zip(past.times, getattr(past.series[0], name), strict=True))[-minutes:]
        return sum(value for ended, value in steps if ended > since)


def level_of(cause: Cause, behind_ms: int = 0) -> str:
    """How much a queue needs attention."""
    if cause.code == WaitCode.NO_WORKER and not cause.unheard:
        return BAD
    if cause.code in (WaitCode.PAUSED, WaitCode.DISK_FULL, WaitCode.UNKNOWN_NAME, WaitCode.BLOCKED):
        return WARN
    return WARN if behind_ms >= BEHIND_MS else GOOD


def behind(queue: QueueView) -> int:
    """For how many milliseconds its oldest task has been ready."""
    return queue.oldest_ready_ms or 0


def ready(queue: QueueView) -> int:
    """Tasks that could run now."""
    return queue.ready_high + queue.ready_normal + queue.ready_low


async def survey(asker: Asker) -> Survey:
    """Looks at everything. Raises what `Broker.call` raises."""
    status = await asker.cluster()
    stats: Stats = await asker.ask(GetStats())
    queues = await _queues(asker)
    suspects = _suspects(queues)
    causes = await causes_of(asker, list(suspects)[:EXPLAIN_COUNT_MAX])
    past = await asker.history([], stats.wall_ms, PAST_HOURS)
    if suspects:  # their ages count up to now, and the last entry may be days old
        stats = stats._replace(wall_ms=(await asker.ask(ExplainQueues([min(suspects)]))).wall_ms)
    stuck = {name: one for name, one in causes.items() if level_of(one, suspects[name]) != GOOD}
    complete = len(causes) == len(suspects)
    return Survey(status, stats, queues, stuck, asker.stale, await asker.rights(), past, complete)


async def _queues(asker: Asker) -> list[QueueView]:
    """All queues: there are 10,000 at most, unless somebody has set another limit."""
    queues: list[QueueView] = []
    command = ListQueues(limit=LIST_LIMIT_MAX)
    while True:
        found, after = await asker.ask(command)
        queues += found
        if after is None:
            return queues
        command = command._replace(after=after)


def _suspects(queues: Sequence[QueueView]) -> dict[str, int]:
    """Queues that are behind, or have ready tasks of which none runs: name -> how far behind."""
    waiting = sorted(filter(ready, queues), key=backlog)
    found = (one for one in waiting if one.paused or not one.leased or behind(one) >= BEHIND_MS)
    return {one.name: behind(one) for one in found}


def backlog(queue: QueueView) -> tuple[int, int]:
    """Sorts queues by how far they are behind. Seconds would reorder them at each look."""
    return -(behind(queue) // MINUTE_MS), -ready(queue)


async def causes_of(asker: Asker, names: Sequence[str]) -> dict[str, Cause]:
    """Why the next tasks of these queues wait, at most `EXPLAIN_COUNT_MAX`."""
    if not names:
        return {}
    explained = await asker.ask(ExplainQueues(list(names)))
    return dict(zip(names, explained.causes, strict=True))
