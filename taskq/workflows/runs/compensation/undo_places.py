"""Compares the place of a declaration in the code with the places of the stored undos.

The history has no places, but it numbers its events in order (`Step.made`). An undo was stored
after the work that precedes it in the code, and before the work that follows it. *Work* is a step
or a child. An *orphan* is a stored, pending undo that this run's code has not declared so far.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from operator import attrgetter
from typing import TYPE_CHECKING, NamedTuple

from taskq.messages.steps import Step
from taskq.messages.undos import decode_entry, entry_name
from taskq.workflows.runs.compensation.declaration import Declared, function_of
from taskq.workflows.runs.records.history import (
    CHILD,
    GATHER,
    LAST,
    STEP,
    UNTYPED_STEP,
    as_in_code,
    note_of,
)
from taskq.workflows.runs.records.undo_log import Undo

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

_WORK_KINDS = frozenset({STEP, UNTYPED_STEP, CHILD, GATHER})
# The subject of the note that new work has begun between an orphan and the work that it precedes.
_OVERTAKEN = "overtaken"
_made_of = attrgetter("made")


class Trail(NamedTuple):
    """The work that a caller has reached, newest first."""

    # `LAST` for new work.
    made: int = 0
    # The run's position when the caller reached the work.
    position: int = 0
    earlier: Trail | None = None

    @property
    def start(self) -> int:
        """The number of the last event that certainly precedes the newest work."""
        previous = 0 if self.earlier is None else self.earlier.made
        return max(previous, self.position) if self.position < self.made else previous

    def up_to(self, made: int) -> Trail:
        """Leaves out the work that was stored after `made`, as it is if a deploy inserts it."""
        trail = self
        while trail.made > made and trail.earlier is not None:
            trail = trail.earlier
        return trail


@dataclass(eq=False)
class Held:
    """A declaration that may be new, or may be an orphan with other values."""

    declared: Declared
    # The serialized task.
    task: bytes
    # The caller's trail, the run's position and the caller's last wait, at the declaration.
    trail: Trail
    position: int
    last_wait: int
    # Whether an earlier run has passed its place.
    is_replayed: bool
    # The first step of its `shield()` block, if it reverses that block's earlier work.
    covered_step: str
    # The `made` of the next work, or `LAST` unless that is stored.
    next_made: int = LAST
    # The name of the next work, if that is new and no wait precedes it.
    new_work: str = ""
    # Whether the code declares another undo of its task between the same steps and waits.
    has_neighbour: bool = False

    @property
    def function(self) -> str:
        """The name of the task without its module, which a deploy may change."""
        return function_of(self.declared.declaration.name)

    @property
    def is_for_stored_work(self) -> bool:
        """Whether the work that it reverses has begun already."""
        return bool(self.covered_step) or (self.next_made < LAST and not self.has_neighbour)


class Placed(NamedTuple):
    """A stored undo, and its entry in the log."""

    made: int
    undo: Undo
    entry: Step

    @property
    def covered_step(self) -> str:
        """The same as `Declaration.covered_step`."""
        return decode_entry(self.entry.value).redrive_limit


class PlacedUndos:
    """Some stored undos, by their functions and in the order of the history."""

    def __init__(self) -> None:
        self._by_function: dict[str, list[Placed]] = {}

    def __bool__(self) -> bool:
        return bool(self._by_function)

    def of(self, function: str) -> list[Placed]:
        """Returns the undos of a function, oldest first."""
        return self._by_function.get(function, [])

    def newest(self) -> list[Placed]:
        """Returns the newest undo of each function."""
        return [undos[-1] for undos in self._by_function.values()]

    def between(self, function: str, after: int, before: int) -> Iterator[Placed]:
        """Yields the undos of a function that were stored between two events, oldest first."""
        undos = self.of(function)
        first = bisect_right(undos, after, key=_made_of)
        return map(undos.__getitem__, range(first, bisect_left(undos, before, key=_made_of)))

    def add(self, placed: Placed) -> None:
        """Adds an undo."""
        undos = self._by_function.setdefault(function_of(placed.undo.name), [])
        insort(undos, placed, key=_made_of)

    def remove(self, placed: Placed) -> None:
        """Removes an undo that was added."""
        function = function_of(placed.undo.name)
        undos = self._by_function[function]
        del undos[bisect_left(undos, placed.made, key=_made_of)]
        if not undos:
            del self._by_function[function]


class UndoPlaces:
    """The orphans of one run."""

    def __init__(self, run: Run) -> None:
        self._run = run
        # The orphans by their serials. Most replays declare them all, and need no other index.
        self._undeclared = run.history.undos.log().pending.copy()
        self._index: PlacedUndos | None = None
        # The former orphans that stand for declarations with other values.
        self._paired = PlacedUndos()
        # The serial of the newest stored undo that the code has declared.
        self._newest_declared_serial = 0

    def __bool__(self) -> bool:
        return bool(self._undeclared)

    @property
    def _orphans(self) -> PlacedUndos:
        if self._index is None:
            self._index = PlacedUndos()
            for undo in self._undeclared.values():
                self._index.add(self._placed(undo))
        return self._index

    def _placed(self, undo: Undo) -> Placed:
        entry = self._run.history.steps[entry_name(undo.serial)]
        return Placed(entry.made, undo, entry)

    @cached_property
    def _work(self) -> list[Step]:
        """The stored work, in order."""
        steps = self._run.history.steps.values()
        work = (step for step in steps if step.kind in _WORK_KINDS and as_in_code(step))
        return sorted(work, key=_made_of)

    def _work_after(self, made: int) -> Iterator[Step]:
        work = self._work
        return map(work.__getitem__, range(bisect_right(work, made, key=_made_of), len(work)))

    def has_orphan(self, function: str) -> bool:
        """Returns whether a function has an orphan."""
        return bool(self._undeclared and self._orphans.of(function))

    def declared(self, undo: Undo) -> None:
        """Records that the code has declared a stored undo."""
        self._newest_declared_serial = max(self._newest_declared_serial, undo.serial)
        self._remove(undo)

    def _remove(self, undo: Undo) -> None:
        if self._undeclared.pop(undo.serial, None) and self._index is not None:
            self._index.remove(self._placed(undo))

    def forget_dropped(self) -> None:
        """Removes the orphans that a commit has dropped."""
        pending = self._run.undos.log.pending
        for serial in self._undeclared.keys() - pending.keys():
            self._remove(self._undeclared[serial])

    # --- pairs ------------------------------------------------------------------------------------

    @cached_property
    def _unreached_work(self) -> list[Step]:
        """A copy of `_work`, from which `_last_skipped_work` deletes what the code has reached."""
        return self._work.copy()

    def _last_skipped_work(self, before: int) -> int:
        """Returns the `made` of the newest unreached work before an event, or 0."""
        work = self._unreached_work
        count = bisect_left(work, before, key=_made_of)
        while count and work[count - 1].name in self._run.steps.used:
            count -= 1
            del work[count]
        return work[count - 1].made if count else 0

    def pair(self, held: Held) -> Undo | None:
        """Returns the orphan at the place of a declaration, which ceases to be an orphan."""
        # An orphan next to work that a deploy has removed may belong to that work.
        after = self._start_of_place(held)
        if held.next_made < LAST:
            after = max(after, self._last_skipped_work(held.next_made))
        for orphan in self._orphans.between(held.function, after, held.next_made):
            if not held.covered_step and self._last_skipped_work(orphan.made) > after:
                return None
            is_alike = orphan.undo.always == held.declared.declaration.always
            if is_alike and orphan.covered_step == held.covered_step:
                self.declared(orphan.undo)
                self._paired.add(orphan)
                return orphan.undo
        return None

    def unpair(self, undo: Undo) -> None:
        """Records that an undo no longer stands for a declaration with other values."""
        self._paired.remove(self._placed(undo))

    def _start_of_place(self, held: Held) -> int:
        """Returns the number of the last event that certainly precedes a declaration."""
        if held.covered_step:
            return held.trail.up_to(held.next_made).made
        events = [held.trail.up_to(held.next_made - 1).made, held.last_wait]
        if held.next_made < LAST:
            events.append(held.position)
        return max((number for number in events if number < held.next_made), default=0)

    # --- rivals -----------------------------------------------------------------------------------

    def shares_place(self, held: Held) -> bool:
        """Returns whether a declaration without a pair could have had that of another."""
        paired = self._paired.between(held.function, self._start_of_place(held), held.next_made)
        return any(placed.covered_step == held.covered_step for placed in paired)

    def has_rival(self, held: Held) -> bool:
        """Returns whether an orphan may be an earlier version of a declaration without a pair."""
        orphans = self._orphans.of(held.function)
        if not orphans:
            return False
        if held.new_work and not held.covered_step:
            newest = orphans[-1]
            is_behind = not held.is_replayed and self._is_passed(newest, held)
            return not (is_behind or self._is_for_other_item(newest, held))
        if held.is_replayed or (held.next_made < LAST and not held.covered_step):
            return True  # A deploy has either added the declaration, or moved it here.
        # The declaration follows its work. A deploy may have moved it there from before that work.
        first = self._run.history.steps.get(held.covered_step)
        work = held.trail if first is None else held.trail.up_to(first.made)
        after = work.start
        if held.last_wait < work.made or not held.covered_step:
            after = max(after, held.last_wait)
        candidates = self._orphans.between(held.function, after, LAST)
        return any(
            orphan.covered_step in ("", held.covered_step) or not self._is_passed(orphan, held)
            for orphan in candidates
        )

    def _is_passed(self, orphan: Placed, held: Held) -> bool:
        """Returns whether the code had left an orphan's place before it made a declaration."""
        run = self._run
        if orphan.made < held.last_wait:
            return True
        if orphan.made > max(held.position, held.trail.made):
            return False
        # Work that a deploy has inserted before the orphan is newer than it, too.
        if orphan.undo.serial < self._newest_declared_serial:
            return True
        if orphan.covered_step:  # Its work precedes it.
            return True
        following = next(self._work_after(orphan.made), None)
        is_reached = following is not None and following.name in run.steps.used
        return is_reached and not run.exchange.has_note(note_of(orphan.entry.name, _OVERTAKEN))

    def _is_for_other_item(self, orphan: Placed, held: Held) -> bool:
        """Returns whether a declaration and an orphan belong to different items of one loop.

        The declaration's work is then named after one of its arguments, as in f"pay {user}", and
        the orphan's work has the same name for another item. A loop over a set may do that.
        """
        used = self._run.steps.used
        ahead = [step.name for step in self._work_after(orphan.made) if step.name not in used]
        for identifier in filter(None, held.declared.declaration.identifiers()):
            prefix, is_found, suffix = held.new_work.rpartition(identifier)
            is_part_of_word = prefix[-1:].isalnum() or suffix[:1].isalnum()
            if not is_found or is_part_of_word:
                continue
            if any(name.startswith(prefix) and name.endswith(suffix) for name in ahead):
                return True
        return False

    def note_overtaken(self, last_wait: int) -> None:
        """Stores that new work begins while the work of an orphan may still lie ahead.

        In a later run, the new work would look like that of the orphan.
        """
        for orphan in self._orphans.newest():
            has_work = orphan.covered_step or next(self._work_after(orphan.made), None)
            if orphan.made > last_wait and not has_work:
                self._run.exchange.note_once(note_of(orphan.entry.name, _OVERTAKEN))
