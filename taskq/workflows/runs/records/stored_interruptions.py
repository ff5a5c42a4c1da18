"""Decodes and indexes the notes about interrupted steps, as a part of a workflow's `History`.

A step is *interrupted* if the workflow's own code cancels it, as `asyncio.wait_for` does.
"""

import json
import re
from collections.abc import Sequence
from typing import NamedTuple

from taskq.messages.steps import (
    SEPARATOR,
    Step,
)

# A note of version 0.4.0 about an asyncio timer: "charge/(timer 500 1.0)".
_LATER_TIMER = re.compile(rf"{SEPARATOR}\(timer (\d+) (\d+)\.(\d+)\)$")


class TimerMark(NamedTuple):
    """Version 0.4.0's description of an asyncio timer; see `coroutines/interruptions.py`."""

    # Its position among the timers that fired together.
    order: int
    length_ms: int
    # The depth of the asyncio task that set the timer: 1 for the main task, 2 for its children, and
    # so on.
    depth: int
    # How many other timers that task had at the time.
    nesting: int


class Interrupted(NamedTuple):
    """The value of the note about a step that the workflow's own code has cancelled."""

    # The number of the last result that the code had received.
    after: int = 0
    # The name of the code's next new step, if that is known.
    following: str = ""
    # Only version 0.4.0 fills in the remaining fields. They are still written, because that version
    # needs them to read a note.
    #
    # Identifies the batch of timers that had just fired.
    batch: int = 0
    # How many timers had fired before that batch. -1 in later versions.
    fired_count: int = -1
    # The timers of the batch that enclosed the step.
    timers: Sequence[TimerMark] = ()
    # Some other timers of the batch.
    others: Sequence[TimerMark] = ()

    @property
    def has_ticks(self) -> bool:
        """Whether the note is newer than version 0.4.0.

        Newer versions record every asyncio timer that fires, as a *tick* (`turn_notes.py`).
        """
        return self.fired_count < 0


class StoredInterruptions:
    """The stored interruptions of one task, by step name."""

    def __init__(self) -> None:
        # For each step that the code has cancelled, the note that says so.
        self.notes: dict[str, Step] = {}
        # The decoded values of those notes.
        self.details: dict[str, Interrupted] = {}
        # For each cancelled step, the timers that fired after its interruption, each with its delay
        # in milliseconds. The inner keys are names of notes. Only version 0.4.0 wrote these.
        self.later_timers: dict[str, dict[str, tuple[TimerMark, int]]] = {}

    def add(self, note: Step) -> None:
        """Adds the note that records an interruption."""
        step_name = note.name.rpartition(SEPARATOR)[0]
        self.notes[step_name] = note
        # The value is a JSON list of the fields of `Interrupted`. The last two need converting.
        *fields, timers, others = json.loads(note.value or b"")
        fields.append([TimerMark(*mark) for mark in timers])
        fields.append([TimerMark(*mark) for mark in others])
        self.details[step_name] = Interrupted(*fields)

    def add_if_timer(self, note: Step) -> None:
        """Adds a note to `later_timers` if it describes a timer, and ignores any other note."""
        match = _LATER_TIMER.search(note.name)
        if match:
            length_ms, depth, nesting = map(int, match.groups())
            mark = TimerMark(order=0, length_ms=length_ms, depth=depth, nesting=nesting)
            step_name = note.name[: match.start()]
            timers = self.later_timers.setdefault(step_name, {})
            timers[note.name] = mark, json.loads(note.value or b"")
