"""Whether and when a failed run is tried again: what a function raises, and what its task says.

NoRetry                 never
Retry(after=30)         in 30 s; uses no retry, unless `counts=True`
Pause("api", 30)        the same, and no other task of that limit starts until then
Retry()                 as any exception: uses a retry, after the task's backoff
any other exception     as the task's `retry_on` and `give_up_on` say
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Any, NamedTuple

from taskq.client.calls.moment import Duration, duration_ms, seconds_of
from taskq.functions.encryption import Encrypted
from taskq.functions.hooks.hooks import Hooks, ProcessHooks
from taskq.limits import QUEUE_NAME_PATTERN
from taskq.primitives.exact import exact
from taskq.typed.signature import Types

Exceptions = tuple[type[BaseException], ...]


class NoRetry(Exception):
    """Raised by a task's function: another attempt would not help. The task becomes a dead letter
    at once, however many retries it has left; the text says why. Subclasses do the same."""

    __module__ = "taskq"  # as people import it, and as a traceback shows it


class Retry(Exception):
    """Raised by a task's function: the task should run again.

    With `after` it starts again after that time and loses no retry, for instance because a server
    has asked for a pause. Without, it counts as a failure: it uses a retry and waits for the task's
    backoff. `counts` says otherwise: with `after=30, counts=True` the task starts again in 30 s if
    it has a retry left. `after` may be the text of the HTTP header Retry-After.
    """

    __module__ = "taskq"

    def __init__(
        self, reason: str = "", *, after: Duration | str | None = None, counts: bool | None = None
    ) -> None:
        super().__init__(reason)
        self.after_ms = None if after is None else duration_ms(_seconds(after, "after"), "after")
        self.counts = after is None if counts is None else counts
        if after is None and not self.counts:
            raise ValueError("counts: a retry that does not count needs `after`")

    def __reduce__(self) -> tuple[object, ...]:
        """So that it comes whole out of a process of multiprocessing."""
        return type(self), self.args, self.__dict__


class Pause(Retry):
    """Raised by a task's function: no task of `limit` should start for `duration`, on any worker.

    This task starts again after that time and loses no retry. Runs that are under way go on.
    """

    __module__ = "taskq"

    def __init__(self, limit: str, duration: Duration | str) -> None:
        limit = exact(limit)
        if type(limit) is not str or not re.fullmatch(QUEUE_NAME_PATTERN, limit):
            raise ValueError(f"limit: must be the name of a limit, not {limit!r}")
        super().__init__(after=_seconds(duration, "duration"))
        self.args = (limit, duration)
        self.limit = limit

    def __str__(self) -> str:
        return f"asked to close the limit {self.limit}"


def _seconds(value: Duration | str, name: str) -> float:
    """Text is seconds or a date (RFC 9110, 10.2.3). Raises TypeError or ValueError."""
    if not isinstance(value, str):
        return seconds_of(value, name)
    if re.fullmatch(r"\s*[0-9]+(\.[0-9]+)?\s*", value):
        return float(value)
    from email.utils import parsedate_to_datetime  # slow to import, and rarely needed

    try:
        until = parsedate_to_datetime(value)
    except ValueError:
        raise ValueError(f"{name}: must be seconds or an HTTP date, not {value!r}") from None
    return max(0.0, (until.replace(tzinfo=until.tzinfo or UTC) - datetime.now(UTC)).total_seconds())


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
    # The task's queue if it has a lane or limits: workers claim less far ahead there.
    metered_in: str = ""
    types: Types = Types(None)
    hooks: ProcessHooks = ProcessHooks(Hooks())
    # The `Definition` of a workflow; None for other tasks.
    workflow: Any = None
    # The lowest level of log records that are kept with the task; 0: none are.
    log_level: int = 0
    # The keys of the task's app.
    encryption: Encrypted | None = None
    # Options of the decorator: a worker warns if a task has come without one of them.
    safeguards: frozenset[str] = frozenset()

    def retries(self, error: BaseException) -> bool:
        """Whether a run that ended with this exception may be tried again."""
        if isinstance(error, Retry):
            return True
        if isinstance(error, (NoRetry, *self.give_up_on)):
            return False
        # RunStopped and the like say nothing about the work.
        wanted = self.retry_on is None or isinstance(error, self.retry_on)
        return wanted or not isinstance(error, Exception)


def exceptions(name: str, given: Any) -> Exceptions:
    """Exception classes as a tuple. Raises TypeError, naming the argument."""
    found = given if isinstance(given, tuple | list) else (given,)
    for one in found:
        if not (isinstance(one, type) and issubclass(one, BaseException)):
            raise TypeError(f"{name}: must be exception classes, not {one!r}")
    return tuple(found)
