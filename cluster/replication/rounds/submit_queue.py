"""Makes submits wait for the log under overload, so that work in progress goes first.

A worker waits for each claim and outcome, while producers can send without limit. In a single queue,
the producers would take nearly all of the cluster's time, and the backlog would grow fastest when
it should shrink. Submits therefore wait here, where the workers' commands pass them:

- The log holds only a *window* of unapplied submits. That bounds the wait of any other command.
- The leader is *pressed* while there is a backlog, and many tasks of workers wait for an answer. A
  submit then also needs *credit*, which the workers' commands earn: one task for each task that is
  claimed and ended. Workers that have to wait for nothing do not slow producers down.

Producers cannot starve. Either the workers' commands earn credit, or the leader is not pressed.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from cluster.replication.state.packing import Proposal, is_single, size_of
from taskq.commands import ExtendLease, Heartbeat, SubmitTask, SubmitTasks
from taskq.limits import ENTRY_WEIGHT, SIZE_PER_WEIGHT
from taskq.messages.flow import Enqueue
from taskq.registry import MESSAGES, Role, weigh

# The window, as a weight that includes the submits' bytes. A submit of any weight may enter while
# the window is not full.
WINDOW: Final = 4 * ENTRY_WEIGHT
PRESSED_WINDOW: Final = ENTRY_WEIGHT // 2
# This many ready tasks are a backlog. With fewer, the workers will soon need the submits.
BACKLOG_COUNT: Final = 10_000
# The leader is pressed while the workers' unanswered commands have this weight, and for a moment
# afterwards, in which the workers send their next commands.
PRESSING_WEIGHT: Final = 32
PRESSED_SECS: Final = 0.02
# A task is claimed and ended, so its submit costs the credit of two workers' commands.
SUBMIT_COST: Final = 2
CREDIT_MAX: Final = WINDOW * SUBMIT_COST
# Submits of a single task may pass the waiting batches, with up to a quarter of the credit.
PASSING_SHARE: Final = 4
PASSING_CREDIT_MAX: Final = 64 * SUBMIT_COST

_SUBMITS: Final = frozenset({SubmitTask, SubmitTasks, Enqueue})
_WORK: Final = frozenset({row.shape for row in MESSAGES.values() if row.role is Role.WORKER})


class SubmitQueue:
    """Decides when each proposal may join those that are packed into entries.

    - `ready_count`: returns the number of ready tasks.
    - `on_due`: called when time alone has let waiting submits proceed. It must call `take`.
    """

    def __init__(self, ready_count: Callable[[], int], on_due: Callable[[], None]) -> None:
        self._ready_count = ready_count
        self._on_due = on_due
        self._loop = asyncio.get_running_loop()
        # The waiting submits, and the commands that must stay behind a submit of their connection.
        self.waiting: deque[Proposal] = deque()
        self._counts_by_sink: dict[int, int] = {}  # the length of `waiting`, by the id of the sink
        self._submit_weight = 0  # the part of the window that is in use
        self._work_weight = 0  # the weight of the workers' unanswered commands
        self._pressed_until = 0.0
        self._credit = 0  # negative after a batch that cost more than there was
        self._passing_credit = PASSING_CREDIT_MAX
        self._timer: asyncio.TimerHandle | None = None

    def offer(self, proposal: Proposal) -> bool:
        """Returns whether a new proposal may proceed. Otherwise keeps it until `take`."""
        command, sink, tag = proposal
        if self._may_proceed(command, sink, tag):
            self._begin(proposal)
            return True
        self.waiting.append(proposal)
        self._counts_by_sink[id(sink)] = self._counts_by_sink.get(id(sink), 0) + 1
        self._set_timer()
        return False

    def _may_proceed(self, command: Any, sink: Any, tag: Any) -> bool:
        kind = type(command)
        if not self.waiting:
            return kind not in _SUBMITS or self._has_room()
        if id(sink) in self._counts_by_sink:
            # The commands of a connection keep their order, except for those that keep leases. A
            # remote sink stands for all the clients of another node, so its workers do not wait.
            is_remote: bool = getattr(sink, "remote", False)
            return kind is Heartbeat or kind is ExtendLease or (is_remote and kind in _WORK)
        if kind not in _SUBMITS:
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

    def end(self, proposals: list[Proposal]) -> None:
        """Records that proposals which have proceeded are answered."""
        submit_weight = 0
        work_weight = 0
        for command, _sink, tag in proposals:
            if type(command) in _SUBMITS:
                submit_weight += _weight_with_size(command, tag)
            elif type(command) in _WORK:
                work_weight += weigh(command)
        if self._work_weight >= PRESSING_WEIGHT:
            self._pressed_until = self._loop.time() + PRESSED_SECS
        self._submit_weight -= submit_weight
        self._work_weight -= work_weight
        self._credit = min(self._credit + work_weight, CREDIT_MAX)
        earned = max((work_weight + submit_weight) // PASSING_SHARE, 1)
        self._passing_credit = min(self._passing_credit + earned, PASSING_CREDIT_MAX)

    def _begin(self, proposal: Proposal) -> None:
        command, _sink, tag = proposal
        if type(command) in _WORK:
            self._work_weight += weigh(command)
        elif type(command) in _SUBMITS:
            self._submit_weight += _weight_with_size(command, tag)
            self._credit -= SUBMIT_COST * weigh(command)
            if self._credit < 0 and not self._is_pressed():
                self._credit = 0

    def _has_room(self) -> bool:
        """Returns whether the next submit may proceed."""
        if self._credit > 0 and self._submit_weight < PRESSED_WINDOW:
            return True
        return self._submit_weight < WINDOW and not self._is_pressed()

    def _is_pressed(self) -> bool:
        if self._ready_count() < BACKLOG_COUNT:
            return False
        return self._work_weight >= PRESSING_WEIGHT or self._loop.time() < self._pressed_until

    def _set_timer(self) -> None:
        """Makes sure that the waiting submits proceed if the workers send nothing more."""
        if self._timer is None:
            self._timer = self._loop.call_later(PRESSED_SECS, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        if self.waiting:
            self._on_due()


def _weight_with_size(command: Any, tag: Any) -> int:
    return weigh(command) + size_of(tag) // SIZE_PER_WEIGHT
