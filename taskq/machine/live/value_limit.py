"""Defines the size limit for the values that a workflow stores.

The limit applies to the results of its steps and child tasks, to the signals that it receives and
its answers to them, and to the named values that it publishes.
"""

from taskq import levels
from taskq.machine.live.state import State
from taskq.messages.steps import VALUE_SIZE_MAX


def value_size_max(state: State) -> int:
    """Returns the maximum size of a value in bytes.

    The setting `result_size_max` can raise the limit but not lower it, because workflows have
    always been able to store `VALUE_SIZE_MAX` bytes.
    """
    if state.lacks(levels.ONE_SIZE_LIMIT):
        return VALUE_SIZE_MAX
    return max(state.settings.result_size_max, VALUE_SIZE_MAX)
