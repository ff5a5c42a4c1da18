"""Passes the errors of retried steps to the `around_run` hooks.

Some steps are retried without failing the run: those with their own retry options, and those that
execute alongside other asyncio tasks. So one run may have several errors, and may still complete.

A hook runs the workflow by calling `call_next`, which can raise only one error. The hooks are
therefore called again for each remaining error:

    the run                       `call_next` in successive calls of the hooks
    error, then suspended         raises the error
    two errors, then suspended    raises the first; raises the second
    error, then completed         returns the result; raises the error

Only the first call of the hooks runs the workflow's function, and decides the outcome. The later
calls merely report errors, so they cannot roll back a transaction that wrapped the first call.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NoReturn

from taskq.functions.hooks.around import CallOutcome, Function, capture, capture_async
from taskq.workflows.runs.errors import Suspended


class HookCalls:
    """The calls of the hooks for one run.

    - `function`: runs the workflow. It is the innermost `call_next`.
    - `retried_errors`: returns the errors of steps that the last call of `function` has retried.
    """

    def __init__(
        self, function: Function, retried_errors: Callable[[], Sequence[BaseException]]
    ) -> None:
        self._function = function
        self._retried_errors = retried_errors
        # The errors of retried steps that the hooks have not received yet, in order.
        self._unseen: list[Exception] = []

    def run(self, call_hooks: Callable[[Function], Any]) -> Any:
        """Calls `call_hooks(call_next)` for the run, and then for each unseen error."""
        outcome = capture(call_hooks, self._run_function)
        for error in self._unseen:
            _raise_if_stopped(capture(call_hooks, partial(_raise, error)))
        return outcome.unwrap()

    async def run_async(self, call_hooks: Callable[[Function], Any]) -> Any:
        """Does the same as `run` for a coroutine function."""
        outcome = await capture_async(call_hooks, self._run_function_async)
        for error in self._unseen:
            _raise_if_stopped(await capture_async(call_hooks, partial(_raise_async, error)))
        return outcome.unwrap()

    def _run_function(self, subject: object) -> Any:
        return self._pass_to_hooks(capture(self._function, subject))

    async def _run_function_async(self, subject: object) -> Any:
        return self._pass_to_hooks(await capture_async(self._function, subject))

    def _pass_to_hooks(self, outcome: CallOutcome) -> Any:
        """Returns or raises the function's outcome.

        If the run was suspended after a step had failed, raises that step's error instead.
        """
        is_suspended = isinstance(outcome.error, Suspended)
        if not is_suspended:
            _raise_if_stopped(outcome)
        errors = [error for error in self._retried_errors() if isinstance(error, Exception)]
        if is_suspended and errors:
            self._unseen += errors[1:]
            raise errors[0]
        self._unseen += errors
        return outcome.unwrap()


def _raise(error: Exception, _subject: object) -> NoReturn:
    raise error


async def _raise_async(error: Exception, _subject: object) -> NoReturn:
    raise error


def _raise_if_stopped(outcome: CallOutcome) -> None:
    """Raises a call's exception if it stops the run, that is, if it is not an `Exception`."""
    if outcome.error is not None and not isinstance(outcome.error, Exception):
        raise outcome.error
