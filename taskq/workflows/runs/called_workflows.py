"""Calls a workflow from the code of another one, so that both share the caller's run.

A commit in the called workflow drops only its own undos, as it would if that were a child.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from types import CoroutineType
from typing import TYPE_CHECKING, Any, TypeVar, cast

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

Result = TypeVar("Result")

# The serials of the undos that were declared before the present workflow was called.
undos_of_callers: ContextVar[frozenset[int]] = ContextVar(
    "taskq_undos_of_callers", default=frozenset()
)


def call_in_workflow(run: Run, function: Callable[[], Result]) -> Result:
    """Returns what the function of a called workflow returns, which may be a coroutine."""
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
    outer = undos_of_callers.get()
    undos_of_callers.set(serials)
    try:
        return await coroutine
    finally:
        undos_of_callers.set(outer)
