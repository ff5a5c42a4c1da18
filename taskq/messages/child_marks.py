"""Defines the marks of children whose workflow has dealt with their failure.

Such a workflow may have refunded the order, or submitted the child again. So a redrive leaves a
marked child alone, unless the operator names it in `ActOnTasks`.

The state machine appends a mark to the child's `reason`, because the workflow may restart or be
deleted first. A redrive clears the reason, and thus the mark. The wording must not change.
"""

from typing import Final, NamedTuple

from taskq.messages.actions import SkipReason


class ChildMark(NamedTuple):
    """What a workflow has done after its child failed."""

    # Completes a sentence whose subject is the workflow.
    deed: str
    skip_reason: SkipReason

    @property
    def suffix(self) -> str:
        """The end of a marked child's `reason`."""
        return f" (its workflow {self.deed})"

    @property
    def explanation(self) -> str:
        """Says why a child was not redriven. Completes a sentence whose subject is the child."""
        return f"belongs to a workflow that {self.deed}"


ROLLED_BACK: Final = ChildMark("has run its undos", SkipReason.UNDONE)
HANDLED: Final = ChildMark("has handled the failure", SkipReason.HANDLED)
MARKS: Final = (ROLLED_BACK, HANDLED)


def mark_in(reason: str) -> ChildMark | None:
    """Returns the last mark in a child's `reason`, or None."""
    return next((mark for mark in MARKS if reason.endswith(mark.suffix)), None)
