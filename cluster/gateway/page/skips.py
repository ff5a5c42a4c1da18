"""Explains why an action skips tasks, in the same words before and after its confirmation."""

from collections import Counter
from collections.abc import Sequence

from taskq.messages.actions import SkipReason

# The reasons for skipping tasks. The web UI shows each text after the number of tasks.
_REASONS: dict[str, str] = {
    SkipReason.NOT_FOUND: "no longer kept",
    SkipReason.WRONG_STATE: "not in a state that allows the action",
    SkipReason.RUNNING: "still running",
    SkipReason.CHANGED: "changed in the meantime",
    SkipReason.KEY_HELD: "another task holds the same unique key",
    SkipReason.NO_ARGUMENTS: "the arguments were not kept",
    SkipReason.LEFT_TO_PARENT: "a step of a workflow, which decides whether it runs again",
    SkipReason.UNDONE: "the workflow has run undos or timed out; open the task to run it again",
    SkipReason.HANDLED: "the workflow has handled the failure; open the task to run it anyway",
}


def explained_skips(reasons: Sequence[tuple[str, str]], *, single: bool) -> list[tuple[str, int]]:
    """Returns each explanation for skipping tasks, with the number of tasks that it applies to.

    `reasons` has a reason code and the node's message for each task. The explanation normally comes
    from `_REASONS`. The node's message is used for a `single` task, and for an unknown code.
    """
    return list(Counter(_explained(*reason, single=single) for reason in reasons).items())


def _explained(reason: str, message: str, *, single: bool) -> str:
    # For a workflow that has run its undos, the message names commands of the command line.
    if single and reason != SkipReason.UNDONE:
        return message
    return _REASONS.get(reason, message)
