"""The grades of shielding, and which of them an `except` block gets.

The parameter `cancel` is always the class `CancelRequested`, which belongs to a higher layer.
"""

from __future__ import annotations

import inspect
import traceback
from enum import IntEnum
from itertools import dropwhile
from types import FrameType
from typing import Final

from taskq.workflows.inferred.handlers import Statement, statements_around

# The functions that call the code of a workflow, or of one of its branches.
_ROOTS: Final = ("WorkflowCall._call", "Branch._resume")


class Shield(IntEnum):
    """What a cancel passes over."""

    NOTHING = 0
    EXPOSED = 1  # nothing either, but the errors of other branches treat the work as an undo
    STEPS = 2  # this and the next two are for `except` blocks; see `shield_of_handler`
    PROMPT = 3  # also children that are neither delayed nor workflows
    UNDO = 4  # all children, and waits for any child
    ALL = 5  # also sleeps and waits for signals, inside `taskq.shield()`


class Caller:
    """The code that has come to a place. This class stands for a plain function; in a coroutine,
    each `Branch` is one."""

    # What `taskq.shield()` has set, or what it has inherited from its maker.
    shield = Shield.NOTHING
    # The code that has made its asyncio task. None for the workflow's function itself.
    maker: Caller | None = None
    # How many of the run's stored errors it can know of; see `Redrive.known_error_count`.
    error_count = 0

    @property
    def heir(self) -> Caller | None:
        """If it has ended, the nearest of its makers that has not."""
        return None

    def has_unread_error(self) -> bool:
        """Whether its asyncio task has ended with an exception that no code has asked for."""
        return False

    def is_handling(self) -> bool:
        """Whether it stands in the handler of an exception that `sys.exception()` misses."""
        return False

    def outer_frames(self) -> list[FrameType]:
        """Where its makers stand."""
        return []

    def is_beside_cancel(self) -> bool:
        """Whether a sibling has just ended with the cancel, which has not reached their maker."""
        return False

    def got_cancel(self) -> None:
        """The cancel is being raised in it."""


def shield_of_handler(caller: Caller, cancel: type[Exception]) -> Shield:
    """The shield of a caller that handles an exception.

    If its `try` catches the cancel, too, one that is raised in the handler would miss that clause.
    Otherwise the handler may as well be a fallback. If another `try` names CancelRequested, the
    cancel goes there, as it would have a moment before the exception. If an outer one catches it
    without naming it, that may undo the work, so no child must outlast the cancel.
    """
    own: list[Statement] = []
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        if frame.f_code.co_qualname in _ROOTS:
            break
        own += statements_around(frame, frame.f_lasti)
    if any(block.catches(cancel) or not block.clauses for block in own if block.is_handling):
        return Shield.UNDO
    for frame in caller.outer_frames():
        own += statements_around(frame, frame.f_lasti)
    if any(cancel in clause for block in own for clause in block.clauses):
        return Shield.EXPOSED
    outer = dropwhile(lambda block: not block.is_handling, own)
    return Shield.STEPS if any(block.catches(cancel) for block in outer) else Shield.PROMPT


def has_passed_handler(
    error: BaseException, members: list[BaseException], cancel: type[Exception]
) -> bool:
    """Whether an exception has passed an `except` that names CancelRequested. The undo in that has
    not run, so the task must not look cancelled."""
    entry = error.__traceback__
    while entry is not None:
        for statement in statements_around(entry.tb_frame, entry.tb_lasti):
            for clause in () if statement.is_handling else statement.clauses:
                is_caught = any(isinstance(raised, clause) for raised in (error, *members))
                if cancel in clause and not is_caught:
                    return True
        entry = entry.tb_next
    return False
