"""Decides whether queries may show a task's arguments, and what is derived from them.

A submit normally hides them with a header. A *marked* task lacks that header, because its submitter
has found no published function (see `taskq/client/submitting/marks.py`). Such a task is hidden from
the moment that its function is published with `hide_args`.

The answer can depend on claims that only the leader knows, so only queries may use this module.
"""

from taskq.limits import HIDE_ARGS_HEADER, MARK_HEADER
from taskq.machine.live.state import State
from taskq.machine.store.task import Task
from taskq.messages.steps import GRAPH_NAME


class Hiding:
    """Judges the tasks of one query, and looks up each of their functions only once."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._by_function: dict[tuple[str, str], bool] = {}  # by queue and name

    def covers(self, task: Task) -> bool:
        """Returns whether a task's arguments, log, values and step results are hidden."""
        if HIDE_ARGS_HEADER in task.headers:
            return True
        given_options = task.headers.get(MARK_HEADER)
        if given_options is None or "hide_args" in given_options.split():
            return False
        function = (task.queue, task.name)
        hides = self._by_function.get(function)
        if hides is None:
            hides = self._by_function[function] = bool(self._state.ask("hides", task))
        return hides


def is_hidden(state: State, task: Task) -> bool:
    """Works like `Hiding.covers` for a single task."""
    return Hiding(state).covers(task)


def is_plan_with_named_parts(task: Task, payload: bytes) -> bool:
    """Returns whether a task is a graph that submits any of its parts by name.

    Its payload has the arguments of these parts, and their functions may hide them.
    """
    if task.name != GRAPH_NAME:
        return False
    return MARK_HEADER in task.headers or MARK_HEADER.encode() in payload
