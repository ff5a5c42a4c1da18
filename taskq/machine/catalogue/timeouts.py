"""Raises the timeout of a redriven task to that of its published function.

A definition is opaque to the state machine, except that it may begin with the function's timeout.
All nodes must read the same number, so no JSON parser is involved. The definitions that workers of
version 0.6.0 or earlier have published lack this prefix, and raise nothing.
"""

import re
from typing import Final

from taskq import levels
from taskq.limits import DURATION_MS_MAX
from taskq.machine.catalogue.memory import DEFINITION, Catalogue, full_name
from taskq.machine.live.state import State
from taskq.machine.store.task import Task

# Matches the first item that `app/publishing.py` writes. It is 0 for a function without a timeout.
_TIMEOUT: Final = re.compile(rb'\{"timeout_ms":([0-9]{1,12})[,}]')


def raise_timeout(state: State, task: Task) -> None:
    """Gives a task the published timeout, if that is longer than the task's own.

    A task without a timeout gets none. If the function has no timeout, the task keeps its own,
    which its submit may have chosen.
    """
    if not task.timeout_ms or state.lacks(levels.REDRIVE_RAISES_TIMEOUT):
        return
    fields = state.memory(Catalogue).fields(DEFINITION, full_name(task.queue, task.name))
    if not fields:
        return
    _module, definition = fields
    match = _TIMEOUT.match(definition)
    if match is not None:
        task.timeout_ms = max(task.timeout_ms, min(int(match[1]), DURATION_MS_MAX))
