"""Calls a workflow's function from inside another workflow, so that both share the caller's steps.

`taskq.commit()` drops the undos declared so far. If the called workflow commits, its callers must
keep their undos. So this module keeps track of which undos belong to the callers.
"""

from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from types import CoroutineType
from typing import TYPE_CHECKING, Any, cast

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run


# The serial numbers of the undos that were declared before the current workflow was called.
undos_of_callers: ContextVar[frozenset[int]] = ContextVar(
    "taskq_undos_of_callers", default=frozenset()
)


def call_in_workflow[Result](run: Run, function: Callable[[], Result]) -> Result:
    """Calls the function of a nested workflow, and returns its result, which may be a coroutine."""
    serials = frozenset(run.undos.declared)
    if not serials:
        return function()
    token = undos_of_callers.set(serials)
    try:
        result: Any = function()
    finally:
        undos_of_callers.reset(token)
    if type(result) is CoroutineType:
        result = _await_called(result, serials)
    return cast("Result", result)


async def _await_called(coroutine: Coroutine[Any, Any, Any], serials: frozenset[int]) -> Any:
    """Awaits a nested async workflow while `undos_of_callers` is set to `serials`."""
    outer = undos_of_callers.get()
    undos_of_callers.set(serials)
    try:
        return await coroutine
    finally:
        undos_of_callers.set(outer)
