"""The exceptions that are raised in a workflow's code, and functions that trace their causes."""

from collections.abc import Iterator

from taskq.errors import TaskqError
from taskq.functions.rules import NoRetry
from taskq.text.error_text import step_failed_text


class Suspended(BaseException):
    """Unwinds a workflow's function when the workflow has to wait, or a step will be retried.

    The function is called again later. This class is not a subclass of Exception, and catching it
    does not prevent the suspension. `finally` and `with` blocks run at every suspension, so do not
    put compensation into them. A coroutine receives `asyncio.CancelledError` instead.
    """

    __module__ = "taskq"  # Tracebacks show the public import path.


class CancelRequested(TaskqError):
    """Raised in a workflow that was cancelled, at its next wait or new step.

    Shielded waits and steps, such as those inside `taskq.shield()`, do not raise it.

    Afterwards, steps, children and waits work only in an `except`, `finally` or `taskq.shield()`
    block. The task ends as cancelled if the exception leaves the workflow's function.
    """

    __module__ = "taskq"


class StepFailed(TaskqError):
    """Raised in a workflow when a step's function has failed and will not be retried.

    Its attributes are the same in every run:

    - `name`: the name of the step.
    - `type`: the class name of the function's exception.
    - `text`: the message of that exception.
    """

    __module__ = "taskq"

    def __init__(self, name: str, type: str, text: str) -> None:
        super().__init__(name, type, text)
        self.name = name
        self.type = type
        self.text = text

    def __str__(self) -> str:
        summary = step_failed_text(self.name, self.type)
        return f"{summary}: {self.text}" if self.text else summary


class RunLost(Exception):
    """The error of a step that repeatedly killed its process, or exceeded the task's time limit."""

    __module__ = "taskq"


class RolledBack(NoRetry):
    """Ends a failed workflow after its compensation has run. The message is the original error."""


def leaves(error: BaseException) -> Iterator[BaseException]:
    """Yields the exception itself, or for a group all the exceptions that are nested in it."""
    if isinstance(error, BaseExceptionGroup):
        for member in error.exceptions:
            yield from leaves(member)
    else:
        yield error


def causes(error: BaseException) -> list[BaseException]:
    """Returns an exception, and all exceptions in its chains of `__cause__` and `__context__`.

    Exception groups are replaced by their members.
    """
    found: dict[int, BaseException] = {}
    todo = [error]
    while todo:
        cause = todo.pop()
        if id(cause) in found:
            continue
        found[id(cause)] = cause
        todo += filter(None, (cause.__context__, cause.__cause__))
        if isinstance(cause, BaseExceptionGroup):
            todo += reversed(cause.exceptions)
    return [cause for cause in found.values() if not isinstance(cause, BaseExceptionGroup)]


def explicit_causes(error: BaseException) -> Iterator[BaseException]:
    """Yields an exception, and all exceptions reachable through `__cause__` or group members."""
    seen: set[int] = set()
    todo = [error]
    while todo:
        cause = todo.pop()
        if id(cause) in seen:
            continue
        seen.add(id(cause))
        yield cause
        if cause.__cause__ is not None:
            todo.append(cause.__cause__)
        if isinstance(cause, BaseExceptionGroup):
            todo.extend(cause.exceptions)
