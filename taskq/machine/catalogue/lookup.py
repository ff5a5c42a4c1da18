"""Finds the function that would run a task, given the task's queue and name.

A function is published for the queue of its decorator, its *home*. But a worker runs all functions
of its app, in every queue that it serves. An app *serves* a queue if it has a function there, or if
one of its workers claims tasks from it.

Only the leader knows of all claims, so only queries may use this module.
"""

from collections.abc import Iterator
from functools import cache, partial
from typing import Final

from taskq.machine.catalogue.memory import DEFINITION, HOLDERS, Catalogue, full_name
from taskq.machine.catalogue.publishing import programs_of
from taskq.machine.live.scope import KeyScope, covers
from taskq.machine.live.state import State
from taskq.machine.schedules.programs import Program
from taskq.machine.store.task import Task
from taskq.messages.catalogue import Function

# A name with more homes is found only in those. This bounds the work of a query.
HOME_COUNT_MAX: Final = 20
# The option as `app/publishing.py` writes it. Inside a JSON string, its quotes would be escaped.
_HIDING_OPTION: Final = b'"hide_args":true'


def find_function(state: State, queue: str, name: str, scope: KeyScope | None) -> Function | None:
    """Returns the function whose home is `queue`, or else that of an app which serves `queue`.

    The result has `queue` in either case. It is None if such apps have different functions with
    this name. Homes outside the scope are ignored.
    """
    catalogue = state.memory(Catalogue)
    homes = catalogue.queues_with(name)
    if queue in homes:
        chosen = [queue]
    else:
        visible = [home for home in homes if covers(scope, home)]
        chosen = _homes_of_serving_apps(state, queue, name, visible)
    found = {tuple(catalogue.fields(DEFINITION, full_name(home, name))) for home in chosen} - {()}
    return Function(queue, name, *found.pop()) if len(found) == 1 else None


def hides_arguments(state: State, task: Task) -> bool:
    """Returns whether the function that would run a task is published with `hide_args`."""
    function = find_function(state, task.queue, task.name, scope=None)
    return function is not None and _HIDING_OPTION in function.definition


def providers_of(state: State, function: tuple[str, str]) -> set[bytes]:
    """Returns the workers of the current releases that have a function for a queue and a name."""
    queue, name = function
    homes = state.memory(Catalogue).queues_with(name)
    chosen = [queue] if queue in homes else list(homes)
    return {worker for _, program in _owners(state, name, chosen) for worker in program.workers}


def _homes_of_serving_apps(state: State, queue: str, name: str, homes: list[str]) -> list[str]:
    return [home for home, program in _owners(state, name, homes) if _serves(state, program, queue)]


def _owners(state: State, name: str, homes: list[str]) -> Iterator[tuple[str, Program]]:
    """Yields each home with each program that has published the function there."""
    if len(homes) > HOME_COUNT_MAX:
        return
    programs = cache(partial(programs_of, state))
    for home in homes:
        for holder in state.memory(Catalogue).fields(HOLDERS, full_name(home, name)):
            for program in programs(holder):
                if full_name(home, name) in program.owners:
                    yield home, program


def _serves(state: State, program: Program, queue: str) -> bool:
    prefix = full_name(queue, "")
    if any(name.startswith(prefix) for name in program.owners):
        return True
    claimers = state.workers.serving.workers_of(queue)
    return any(worker_id in claimers for worker_id in program.workers)
