"""Encodes the notes with which an async workflow replays asyncio's events in the same order.

The cluster numbers the results of steps, but it does not see asyncio's timers or threads. So the
workflow records each such event as a tick, and most of these notes list ticks. The other notes have
no value, and are explained in `coroutines/detours.py` and `steps/handlers.py`.
"""

import json
import math
import re
import zlib
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from taskq.messages.steps import SEPARATOR, TURN_NOTE_PREFIX, Step

# The number of timers and thread calls after which `encode_ticks` starts another note.
_NAME_COUNT_MAX = 1_000
# A note is normally named after its step. Notes that list ticks have no step, and use this name.
_TICKS = "(ticks)"
# Matches the end of a name from `ticks_note_name`.
_SKIPPABLE_MS = re.compile(r" skips (\d+) ms\)$")
# The most skippable time that a note records. A timer's own length may be infinite.
_SKIPPABLE_SECS_MAX = 365 * 86_400


class Tick(NamedTuple):
    """An event without a result: timers have fired together, or a call in a thread has ended."""

    # The number of the last result that the code had received.
    after: int
    # The names of those timers, or of that call.
    names: Sequence[str]


class TickPlace(NamedTuple):
    """When a timer fired or a thread ended in an earlier run. Places sort chronologically."""

    # The number of the last result before the tick.
    after: int
    # The number of the note that lists the tick.
    note: int
    # The index of the tick in that note.
    position: int
    # The index of the timer among those of its tick.
    member: int

    def is_in_tick_of(self, other: TickPlace) -> bool:
        """Returns whether both places belong to the same tick."""
        return (self.note, self.position) == (other.note, other.position)


def turn_note_name(step: str, subject: str) -> str:
    """Returns the name of a note about `step`, in the form `STEP/(turn SUBJECT)`."""
    return f"{step}{SEPARATOR}{TURN_NOTE_PREFIX}{subject})"


def ticks_note_name(serial: int, skippable_secs: float) -> str:
    """Returns the name of a note that lists ticks, such as `(ticks)/(turn 18 skips 4000 ms)`.

    `skippable_secs` is the time that a replay skips up to the last of these ticks. It is in the
    name because workers of version 0.5.0 ignore the name, but could not read a longer value.
    """
    skippable_ms = math.ceil(min(skippable_secs, _SKIPPABLE_SECS_MAX) * 1000)
    return turn_note_name(_TICKS, f"{serial} skips {skippable_ms} ms")


def skippable_secs_of(note: Step) -> float:
    """Returns the time that `ticks_note_name` has put into a note's name, or else 0."""
    match = _SKIPPABLE_MS.search(note.name)
    return int(match[1]) / 1000 if match else 0.0


def encode_ticks(ticks: Sequence[Tick]) -> Iterator[bytes]:
    """Yields the values of the notes for these ticks.

    The values are compressed, because a loop with `asyncio.sleep` can repeat nearly the same tick
    thousands of times.
    """
    start = 0
    name_count = 0
    for end, tick in enumerate(ticks, start=1):
        name_count += len(tick.names)
        if name_count >= _NAME_COUNT_MAX or end == len(ticks):
            yield zlib.compress(json.dumps(ticks[start:end]).encode())
            start = end
            name_count = 0


def decode_ticks(note: Step) -> Iterator[tuple[str, TickPlace]]:
    """Yields the name and the place of each timer or thread in a note."""
    ticks = json.loads(zlib.decompress(note.value)) if note.value else []
    for position, (after, names) in enumerate(ticks):
        for member, name in enumerate(names):
            yield name, TickPlace(after, note.made, position, member)
