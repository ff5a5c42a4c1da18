"""Whether and when a failed run is tried again: what a function raises, and what its task says.

NoRetry                 never
Retry(after=30)         in 30 s; uses no retry
Retry()                 as any exception: uses a retry, after the task's backoff
any other exception     as the task's `retry_on` and `give_up_on` say
"""

from __future__ import annotations

from typing import Any, NamedTuple

from taskq.client.moment import Duration, duration_ms
from taskq.typed.signature import Types
from taskq.worker.functions.hooks.hooks import Hooks, ProcessHooks

Exceptions = tuple[type[BaseException], ...]


class NoRetry(Exception):
    """Raised by a task's function: another attempt would not help. The task becomes a dead letter
    at once, however many retries it has left; the text says why. Subclasses do the same."""

    __module__ = "taskq"  # as people import it, and as a traceback shows it


class Retry(Exception):
    """Raised by a task's function: the task should run again.

    With `after` it starts again after that time and loses no retry, for instance because a server
    has asked for a pause. Without, it counts as a failure: it uses a retry and waits for the task's
    backoff.
    """

    __module__ = "taskq"

    def __init__(self, reason: str = "", *, after: Duration | None = None) -> None:
        super().__init__(reason)
        self.after_ms = None if after is None else duration_ms(after, "after")

    def __reduce__(self) -> tuple[object, ...]:
        """So that it comes whole out of a process of multiprocessing."""
        return type(self), self.args, self.__dict__


class Rules(NamedTuple):
    """What a task says about its runs."""

    # Only these exceptions are retried; None: all.
    retry_on: Exceptions | None = None
    # These are not, even if `retry_on` has a base class of theirs.
    give_up_on: Exceptions = ()
    # For tasks that bring none; 0: no limit.
    soft_timeout_ms: int = 0
    # Tasks in one run at most; 0: the function takes no list.
    batch: int = 0
    # How long the first task of a batch waits for others.
    batch_wait_ms: int = 0
    types: Types = Types(None)
    hooks: ProcessHooks = ProcessHooks(Hooks())

    def retries(self, error: BaseException) -> bool:
        """Whether a run that ended with this exception may be tried again."""
        if isinstance(error, (NoRetry, *self.give_up_on)):
            return False
        # RunStopped and the like say nothing about the work.
        wanted = self.retry_on is None or isinstance(error, (Retry, *self.retry_on))
        return wanted or not isinstance(error, Exception)


def exceptions(name: str, given: Any) -> Exceptions:
    """Exception classes as a tuple. Raises TypeError, naming the argument."""
    found = given if isinstance(given, tuple | list) else (given,)
    for one in found:
        if not (isinstance(one, type) and issubclass(one, BaseException)):
            raise TypeError(f"{name}: exception classes, not {one!r}")
    return tuple(found)
