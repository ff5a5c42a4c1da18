"""Lets the timeouts of asyncio outlast the suspensions of a workflow.

A replay sets each pending timer again with its full length, and a suspended workflow has no timers
at all. So the first suspension within a timeout stores its *deadline*, by the cluster's clock, and
each suspension ends at the earliest deadline at the latest.

A deadline is checked only when the run is about to be suspended. It has then received all stored
inputs, so the timer fires as an ordinary new tick, which any release can replay. A result that has
arrived before that check therefore wins, even if it was late.

The notes are turn notes, which do not count towards the limit of steps. A retry keeps a deadline.
A redrive starts the timeout afresh, because it begins a new generation of the history, or because
the last try has noted that the deadline is spent.
"""

import hashlib
import math
import re
from functools import cached_property
from typing import NamedTuple

from taskq.limits import DURATION_MS_MAX
from taskq.messages.steps import StepResult
from taskq.workflows.coroutines.clock import Clock, Timer
from taskq.workflows.runs.records.history import NOTE
from taskq.workflows.runs.records.turn_notes import turn_note_name
from taskq.workflows.runs.run import Run

# The notes belong to no step, and use this name.
_DEADLINES = "(deadlines)"
_NOTE_NAME = re.compile(r"\(deadlines\)/\(turn (\w+) in generation (\d+) (due|spent) at (\d+)\)")


class _Deadline(NamedTuple):
    generation: int
    state: str  # "due" or "spent"
    wall_ms: int


class Deadlines:
    """The stored deadlines of one run's timers."""

    def __init__(self, run: Run, clock: Clock) -> None:
        self._run = run
        self._clock = clock
        # How far the run had got when it last asked for the cluster's time.
        self._progress_at_read: tuple[int, int] | None = None

    @cached_property
    def _stored(self) -> dict[str, _Deadline]:
        """The latest deadline of each timer, by `_key_of`. The steps must have been read."""
        matches = filter(None, map(_NOTE_NAME.fullmatch, self._run.history.turn_notes))
        return {match[1]: _Deadline(int(match[2]), match[3], int(match[4])) for match in matches}

    def has_deadline(self, timer: Timer) -> bool:
        """Returns whether the workflow has ever been suspended while this timer was pending."""
        return bool(self._stored) and _key_of(timer) in self._stored

    def request_time(self) -> bool:
        """Requests a read unless the last one has the current time. Returns whether it did."""
        run = self._run
        progress = run.step_count, run.steps.position
        if progress == self._progress_at_read:
            return False
        self._progress_at_read = progress
        run.reader.wants_read = True
        return True

    def earliest(self) -> tuple[list[Timer], int]:
        """Returns the pending timers that are due first, and the milliseconds that they have left.

        Stores the deadlines that are missing. Call it after the read of `request_time`.
        """
        page = self._run.reader.page
        assert page is not None, "the time was requested"
        elapsed = self._clock.elapsed
        deadlines = {}
        for timer in self._clock.timers:
            left_ms = math.ceil(min((timer.due - elapsed) * 1000, DURATION_MS_MAX))
            deadlines[timer] = self._keep(timer, page.wall_ms + left_ms)
        first = min(deadlines.values())
        timers = [timer for timer, wall_ms in deadlines.items() if wall_ms == first]
        return timers, min(first - page.wall_ms, DURATION_MS_MAX)

    def spend(self, timers: list[Timer]) -> None:
        """Notes that these overdue timers fire, if that may be the end of the workflow."""
        if self._run.context.retries_left == 0:
            for key in map(_key_of, timers):
                self._store(key, self._stored[key]._replace(state="spent"))

    def _keep(self, timer: Timer, wall_ms: int) -> int:
        """Returns the timer's stored deadline. If it has none, stores `wall_ms`."""
        key = _key_of(timer)
        generation = self._run.history.generation
        stored = self._stored.get(key)
        if stored is not None and stored.generation == generation and stored.state == "due":
            return stored.wall_ms
        self._store(key, _Deadline(generation, "due", wall_ms))
        return wall_ms

    def _store(self, key: str, deadline: _Deadline) -> None:
        self._stored[key] = deadline
        subject = "{} in generation {} {} at {}".format(key, *deadline)
        self._run.exchange.pending.add_result(StepResult(turn_note_name(_DEADLINES, subject), NOTE))


def _key_of(timer: Timer) -> str:
    """Returns a digest of the timer's name, which may be too long for the name of a note."""
    return hashlib.blake2b(timer.name.encode(), digest_size=8).hexdigest()
