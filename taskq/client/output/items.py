"""What a reader gets from a task's stream and from its log."""

from __future__ import annotations

from dataclasses import dataclass, field


class Piece(str):
    """A text that a task has written. It is a `str`, with these attributes:

    - `step`: the step that wrote it, or None outside of a workflow.
    - `number`: its place in the stream, from 1.
    - `cursor`: give it to `stream(after=...)` to go on after this piece.
    """

    __slots__ = ("cursor", "number", "step")

    step: str | None
    number: int
    cursor: str


@dataclass(frozen=True, slots=True)
class Again:
    """A step has run again, or with `step` None the task: discard the pieces that it has written so
    far. `number` and `cursor` are as in a `Piece`."""

    step: str | None = None
    number: int = field(default=0, compare=False, repr=False, kw_only=True)
    cursor: str = field(default="", compare=False, repr=False, kw_only=True)


@dataclass(frozen=True, slots=True)
class Gap:
    """Pieces are missing here: the task keeps only its latest output, or they could not be stored.
    `number` and `cursor` are as in a `Piece`."""

    number: int = field(default=0, compare=False, repr=False, kw_only=True)
    cursor: str = field(default="", compare=False, repr=False, kw_only=True)


@dataclass(frozen=True, slots=True)
class Progress:
    """How far a task has come: `done` of `of`, which is None if the task has not said it."""

    done: float
    of: float | None = None


@dataclass(frozen=True, slots=True)
class LogLine:
    """What a run has logged in one call. `attempt` is the number of the run."""

    attempt: int
    text: str


@dataclass(frozen=True, slots=True)
class TaskLog:
    """The lines that are kept of a task's log, the oldest first. `dropped`: how many older lines of
    the task are no longer kept. `hidden`: the task hides its arguments, and so its lines."""

    lines: tuple[LogLine, ...]
    dropped: int = 0
    hidden: bool = False


Item = Piece | Again | Gap | Progress
# Where a stream goes on: a number, a cursor, or the item that has them. None is the beginning.
After = int | str | Again | Gap | None
