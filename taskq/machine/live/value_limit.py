"""The size limit that steps, results of children, signals, answers and named values share."""

from __future__ import annotations

from taskq import levels
from taskq.machine.live.state import State
from taskq.messages.steps import VALUE_SIZE_MAX


def value_size_max(state: State) -> int:
    """Returns how many bytes such a value may have. A low `result_size_max` does not lower the
    limit, because workflows have always been able to store `VALUE_SIZE_MAX` bytes."""
    if state.lacks(levels.ONE_SIZE_LIMIT):
        return VALUE_SIZE_MAX
    return max(state.settings.result_size_max, VALUE_SIZE_MAX)
