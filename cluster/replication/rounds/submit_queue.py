"""Makes submits wait for the log under overload, so that work in progress goes first.

A worker waits for each claim and outcome, while producers can send without limit. In one queue,
the producers would take nearly all of the cluster's time, and the backlog would grow fastest when
it should shrink. Submits therefore wait here, where the workers' commands pass them:

- The log holds only a *window* of unapplied submits. That bounds the wait of any other command.
- The leader is *pressed* while there is a backlog, and the workers stand in a queue (`Congestion`).
  The window is then small, and a submit also needs *credit*, which the workers' commands earn: one
  task for every two that are claimed and ended. So the backlog shrinks, and the cluster regains its
  full speed.

Producers cannot starve, and the cluster does not idle for long while they wait. Either the workers'
commands earn credit, or the workers are silent, and a submit needs none.

The commands of a connection keep their order. Submits on a worker's own connection therefore never
wait, because its outcomes would have to wait behind them. They use neither window nor credit.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from math import inf
from typing import Any, Final

from cluster.replication.rounds.congestion import STANDING_SECS, Congestion
from cluster.replication.state.packing import Proposal, is_single, size_of
from taskq.commands import Heartbeat, SubmitTask, SubmitTasks
from taskq.limits import BATCH_COUNT_MAX, ENTRY_WEIGHT, SIZE_PER_WEIGHT
from taskq.messages.flow import Enqueue
from taskq.registry import MESSAGES, Role, weigh

# The window, as a weight that includes the submits' bytes. A submit of any weight may enter while
# the window is not full.
WINDOW: Final = 4 * ENTRY_WEIGHT
PRESSED_WINDOW: Final = ENTRY_WEIGHT // 2
# Waiting tasks of this weight, with their bytes, are a backlog. With less, the workers will soon
# need the submits.
BACKLOG_WEIGHT: Final = 10_000
# The workers' unanswered commands need this weight to count as a queue. Fewer workers would gain
# less than the producers would lose.
PRESSING_WEIGHT: Final = 32
# The credit that a submitted task costs. A claim earns 1 for each task, and so does an outcome.
SUBMIT_COST: Final = 4
# The bound of both credit and debt: the cost of the largest batch.
CREDIT_MAX: Final = BATCH_COUNT_MAX * SUBMIT_COST
# Submits of a single task may pass the waiting batches, with up to a quarter of the credit.
PASSING_SHARE: Final = 4
PASSING_CREDIT_MAX: Final = 64 * SUBMIT_COST

# Workers that the cluster limits send their next commands within this time after an answer. Waiting
# submits are looked at this often, apart from commits.
SILENCE_SECS: Final = 0.01
_SUBMITS: Final = frozenset({SubmitTask, SubmitTasks, Enqueue})
_WORK: Final = frozenset({row.shape for row in MESSAGES.values() if row.role is Role.WORKER})


class SubmitQueue:
    """Decides when each proposal may join those that are packed into entries.

    - `backlog_weight`: returns the weight of the waiting tasks.
    - `on_due`: called when time alone has let waiting submits proceed. It must call `take`.
    """

    def __init__(self, backlog_weight: Callable[[], int], on_due: Callable[[], None]) -> None:
        self._backlog_weight = backlog_weight
        self._on_due = on_due
        self._loop = asyncio.get_running_loop()
        # The waiting submits, and the commands that must stay behind a submit of their connection.
        self.waiting: deque[Proposal] = deque()
        self._counts_by_sink: dict[int, int] = {}  # the length of `waiting`, by the id of the sink
        self._submit_weight = 0  # the part of the window that is in use
        self._exempt_ids: set[int] = set()  # the ids of the unanswered submits outside the window
        self._work_weight = 0  # the weight of the workers' unanswered commands
        self._work_answered_at = -inf  # when a worker's command was last answered
        self._congestion = Congestion()
        self._credit = 0  # negative after submits that cost more than there was
        self._passing_credit = PASSING_CREDIT_MAX
        self._timer: asyncio.TimerHandle | None = None

    def offer(self, proposal: Proposal) -> bool:
        """Returns whether a new proposal may proceed. Otherwise keeps it until `take`."""
        command, sink, tag = proposal
        # `workers` has the workers that use a client's connection.
        is_from_worker = type(command) in _SUBMITS and getattr(sink, "workers", None)
        if is_from_worker and id(sink) not in self._counts_by_sink:
            self._exempt_ids.add(id(command))
            return True
        if self._may_proceed(command, sink, tag):
            self._begin(proposal)
            return True
        self.waiting.append(proposal)
        self._counts_by_sink[id(sink)] = self._counts_by_sink.get(id(sink), 0) + 1
        self._set_timer()
        return False

    def _may_proceed(self, command: Any, sink: Any, tag: Any) -> bool:
        kind = type(command)
        if id(sink) in self._counts_by_sink:
            # A remote sink stands for all the clients of another node, so its workers do not wait.
            is_remote: bool = getattr(sink, "remote", False)
            return kind is Heartbeat or (is_remote and kind in _WORK)
        if kind not in _SUBMITS or (not self.waiting and self._has_room()):
            return True
        if not is_single(command) or self._passing_credit < SUBMIT_COST:
            return False
        self._passing_credit -= SUBMIT_COST * _weight_with_size(command, tag)
        return True

    def take(self, *, everything: bool = False) -> list[Proposal]:
        """Removes and returns the waiting proposals that may proceed now, or else all of them."""
        taken: list[Proposal] = []
        while self.waiting:
            command, sink, _tag = self.waiting[0]
            if type(command) in _SUBMITS and not everything and not self._has_room():
                self._set_timer()
                break
            proposal = self.waiting.popleft()
            self._counts_by_sink[id(sink)] -= 1
            if not self._counts_by_sink[id(sink)]:
                del self._counts_by_sink[id(sink)]
            self._begin(proposal)
            taken.append(proposal)
        return taken

    def note_commit(self, proposed_at: float, applied_at: float, leased_count: int) -> None:
        """Records an entry's commit, and how many tasks workers hold. Call it before `end`."""
        # Workers that mostly run their tasks are not limited by the cluster.
        is_work_light = self._work_weight < max(leased_count // 2, PRESSING_WEIGHT)
        # But long tasks must not hide a crowd of other workers, whose tasks are short.
        do_workers_wait = not is_work_light or self._work_weight >= PRESSED_WINDOW
        is_load_light = is_work_light and self._submit_weight < PRESSED_WINDOW
        self._congestion.note(
            proposed_at, applied_at, is_load_light=is_load_light, do_workers_wait=do_workers_wait
        )

    def end(self, proposals: list[Proposal]) -> None:
        """Records that proposals which have proceeded are answered."""
        submit_weight = 0
        work_weight = 0
        for command, _sink, tag in proposals:
            if self._exempt_ids and id(command) in self._exempt_ids:
                self._exempt_ids.remove(id(command))
            elif type(command) in _SUBMITS:
                submit_weight += _weight_with_size(command, tag)
            elif type(command) in _WORK:
                work_weight += weigh(command)
        self._submit_weight -= submit_weight
        self._work_weight -= work_weight
        if work_weight:
            self._work_answered_at = self._congestion.applied_at
        self._credit = min(self._credit + work_weight, CREDIT_MAX)
        earned = max((work_weight + submit_weight) // PASSING_SHARE, 1)
        self._passing_credit = min(self._passing_credit + earned, PASSING_CREDIT_MAX)

    def _begin(self, proposal: Proposal) -> None:
        command, _sink, tag = proposal
        if type(command) in _WORK:
            self._work_weight += weigh(command)
        elif type(command) in _SUBMITS:
            self._submit_weight += _weight_with_size(command, tag)
            self._credit = max(self._credit - SUBMIT_COST * weigh(command), -CREDIT_MAX)

    def _has_room(self) -> bool:
        """Returns whether the next submit may proceed."""
        if self._credit > 0 and self._submit_weight < PRESSED_WINDOW:
            return True
        # While workers wait, only the next commit can tell whether the time has been calm.
        is_undecided = self._work_weight >= PRESSING_WEIGHT
        now = self._congestion.applied_at if is_undecided else self._loop.time()
        calm_secs = now - self._congestion.ends_at
        if calm_secs >= STANDING_SECS or self._backlog_weight() < BACKLOG_WEIGHT:
            return self._submit_weight < WINDOW
        # While a queue builds up or fades, a whole window of submits would make it stand.
        are_workers_silent = not self._work_weight and now - self._work_answered_at >= SILENCE_SECS
        return (calm_secs >= 0 or are_workers_silent) and self._submit_weight < PRESSED_WINDOW

    def _set_timer(self) -> None:
        """Makes sure that the waiting submits proceed if the workers send nothing more."""
        if self._timer is None:
            self._timer = self._loop.call_later(SILENCE_SECS, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        if self.waiting:
            self._on_due()


def _weight_with_size(command: Any, tag: Any) -> int:
    return weigh(command) + size_of(tag) // SIZE_PER_WEIGHT
