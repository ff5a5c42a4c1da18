"""The undo log of a workflow, as runs write it and the machine reads it (feature level 5).

The log is a series of results that are named `(undos)/1`, `(undos)/2` and so on. The kind of an
entry is the state of the workflow after it, so the machine reads only the last one. A redrive from
a step drops the end of the log, which restores an earlier state.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import Final, NamedTuple

# The header of a child that runs an undo.
UNDO_HEADER: Final = "taskq-undo"
# The header of a child that undos may follow: those of its parent, or of an earlier ancestor. Such
# a child does not end as cancelled while its own children or threads still run.
BEFORE_UNDOS_HEADER: Final = "taskq-before-undos"
# An entry names at most so many pending tasks.
PENDING_NAME_COUNT_MAX: Final = 10
# Ends the reason of a dead child. It is stored there because the child may outlast its parent.
PARENT_ROLLED_BACK: Final = " (its workflow has run its undos)"

_ENTRY_PREFIX: Final = "(undos)/"
_SERIAL_DIGITS_MAX: Final = 9
# The machine reads at most so many bytes of the names in an entry.
_NAMES_SIZE_MAX: Final = 4_000


class UndoState(StrEnum):
    """The state of a workflow's undos."""

    CLEAR = "(no undos)"  # a commit has dropped all of them
    PENDING = "(undos pending)"
    COMMITTING = "(committing)"  # an irreversible step may have happened, so none may run
    ROLLING_BACK = "(rolling back)"  # the function has ended, and all of them are due
    CLEANING_UP = "(cleaning up)"  # it has returned or restarted, and those with `always` are due
    ROLLED_BACK = "(rolled back)"
    CLEANED_UP = "(cleaned up)"


UNDO_STATES: Final = frozenset(UndoState)
RUNNING_STATES: Final = frozenset({UndoState.ROLLING_BACK, UndoState.CLEANING_UP})
FINISHED_STATES: Final = frozenset({UndoState.ROLLED_BACK, UndoState.CLEANED_UP})
# In these states, the workflow cannot end without a further run.
OWING_STATES: Final = RUNNING_STATES | {UndoState.PENDING, UndoState.COMMITTING}


class UndoEntry(NamedTuple):
    """The value of an entry. It has four lines: the pending undos, the two steps for a redrive, the
    event and the task, which may be any bytes. Tabs separate the names in a line."""

    # The task names of the pending undos.
    pending: Sequence[str] = ()
    # Once the undos have run: the first step whose work they may have reversed.
    redrive_from: str = ""
    # What has happened, as JSON. Only runs read it. It is empty in an entry of the machine.
    event: bytes = b""
    # The packed task of a new undo. Only runs get it, because its arguments may be hidden.
    task: bytes = b""
    # The latest step from which the workflow may be redriven, if that is not `redrive_from`.
    redrive_limit: str = ""

    def encode(self) -> bytes:
        """Returns the value of the step."""
        names = "\t".join([" ".join(name.split()) for name in self.pending])
        steps = "\t".join(filter(None, [self.redrive_from, self.redrive_limit]))
        return b"\n".join([names.encode(), steps.encode(), self.event, self.task])


def decode_entry(value: bytes | None) -> UndoEntry:
    """Reads the value of an entry. It accepts any bytes, because any worker may have sent them."""
    lines = [*(value or b"").split(b"\n", 3), b"", b"", b""]
    names, steps, event, task = lines[:4]
    redrive_from, _, redrive_limit = _text_of(steps).partition("\t")
    pending = _text_of(names).split("\t") if names else []
    return UndoEntry(pending[:PENDING_NAME_COUNT_MAX], redrive_from, event, task, redrive_limit)


def _text_of(line: bytes) -> str:
    return line[:_NAMES_SIZE_MAX].decode("utf-8", "ignore")


def entry_name(serial: int) -> str:
    """Returns the name of the step for an entry. The first one has the serial 1."""
    return f"{_ENTRY_PREFIX}{serial}"


def serial_of(kind: str, name: str) -> int:
    """Returns the serial of a step that is an entry, and 0 for any other step."""
    if kind not in UNDO_STATES:
        return 0
    digits = name.removeprefix(_ENTRY_PREFIX)
    if not (digits.isascii() and digits.isdigit()) or len(digits) > _SERIAL_DIGITS_MAX:
        return 0
    return int(digits) if name == entry_name(int(digits)) else 0


def has_rollback_mark(reason: str) -> bool:
    """Whether the reason of a dead child records that its parent has run its undos."""
    return reason.endswith(PARENT_ROLLED_BACK)


def not_undone_text(pending: Sequence[str]) -> str:
    """Returns the words that end the error of a workflow which has died with undos pending."""
    return f"(not undone: {', '.join(pending)})"
