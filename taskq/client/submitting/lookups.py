"""Looks up the functions of tasks that are submitted by name, and gives the tasks their options.

Every interface does this when it sends a task, and not when it builds one. If the function is
published, the task is completed. Otherwise it is marked. `marks.py` explains these terms.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import batched
from typing import Any, ClassVar, NamedTuple, Protocol
from weakref import WeakKeyDictionary

from taskq.client.network.channel import Channel
from taskq.client.submitting.carriers import tasks_in, with_tasks
from taskq.client.submitting.marks import (
    CONTENT_COUNT,
    Passed,
    given_options,
    is_marked,
    marked,
    without_mark,
)
from taskq.errors import ErrorCode, RequestRefused, TaskqError
from taskq.messages.catalogue import Function, GetFunction
from taskq.messages.flow import Submit
from taskq.messages.steps import GRAPH_NAME, PutSteps

# After a deploy, callers use the old options for this long.
CACHE_SECS = 10.0
# A task is still marked this long after its function was published. A lookup takes about a
# millisecond, so a caller that submits without a pause spends a hundredth of its time on lookups.
MISS_SECS = 0.1
# The number of names at which the cache is emptied.
_NAME_COUNT_MAX = 10_000
# The number of lookups that one batch has in progress.
_CONCURRENCY = 20

# The queue and the name of a function.
type Name = tuple[str, str]
# Sends a query with a timeout in seconds, and returns the reply.
type Ask = Callable[[Any, float], Awaitable[Any]]


class Completed(NamedTuple):
    """A task that is ready to be sent."""

    task: Submit
    # Whether its options were computed from its arguments, as a unique key may be.
    uses_payload: bool = False


class Definition(Protocol):
    """The published options of a function."""

    # False if all its options are the defaults, so that `complete` changes no task.
    has_options: bool

    def complete(self, task: Submit, given: frozenset[str]) -> Completed:
        """Returns an unmarked task with the options that are not `given`. Raises InvalidRequest."""


class Found(NamedTuple):
    """The result of a lookup."""

    # When the result expires, by `time.monotonic`.
    until: float
    # None if the function is not published, or if this caller cannot read it.
    definition: Definition | None = None
    # Why the lookup has failed. Such a result is not cached.
    error: TaskqError | None = None

    def apply(self, task: Submit, passed: Collection[str]) -> Completed:
        """Returns the task to send. Raises InvalidRequest, or the error of the lookup."""
        if self.error is not None:
            raise self.error.with_traceback(None)
        if self.definition is None:
            return Completed(marked(task, passed))
        unmarked = task._replace(headers=without_mark(task.headers)) if is_marked(task) else task
        return self.definition.complete(unmarked, given_options(task, passed))


class Completer:
    """Completes a series of tasks, such as a batch.

    Most tasks have the same options as the previous task of their function. They get a copy of that
    task's result, which is several times faster than `Found.apply`.
    """

    def __init__(self) -> None:
        # For each function: what the latest result depends on, and that result's type and options.
        self._latest: dict[Name, tuple[object, type[Submit], tuple[Any, ...]]] = {}

    def complete(self, task: Submit, passed: Collection[str], name: Name, found: Found) -> Submit:
        """Returns the task to send, or raises as `found.apply` does. `name` is its function."""
        inputs = (found, task[CONTENT_COUNT:], *passed)
        latest = self._latest.get(name)
        if latest is not None and latest[0] == inputs:
            return tuple.__new__(latest[1], task[:CONTENT_COUNT] + latest[2])
        result, uses_payload = found.apply(task, passed)
        if not uses_payload:
            self._latest[name] = (inputs, type(result), result[CONTENT_COUNT:])
        return result


class Lookups:
    """The lookups of one connection or API key. Only `cached` may be called outside its loop."""

    # Parses a definition, or raises RequestRefused. That needs the code of apps, which this package
    # must not import, so `taskq/catalogue/completion.py` sets it.
    parse: ClassVar[Callable[[Function], Definition]]

    def __init__(self) -> None:
        self._found: dict[Name, Found] = {}
        # For each lookup in progress, a future that is done when the lookup has ended.
        self._in_progress: dict[Name, asyncio.Future[None]] = {}

    def cached(self, name: Name) -> Found | None:
        """Returns the result of an earlier lookup, unless it has expired."""
        found = self._found.get(name)
        return found if found is not None and time.monotonic() < found.until else None

    def all_cached(self, names: Iterable[Name]) -> dict[Name, Found] | None:
        """Returns the results for all names, or None if any needs a lookup."""
        results = {}
        for name in names:
            found = self.cached(name)
            if found is None:
                return None
            results[name] = found
        return results

    def forget(self) -> None:
        """Empties the cache."""
        self._found = {}

    async def find(self, ask: Ask, names: Iterable[Name], secs: float) -> dict[Name, Found]:
        """Returns the result for each name. `secs` is the time limit for all of them."""
        deadline = time.monotonic() + secs
        results: dict[Name, Found] = {}
        missing = []
        for name in names:
            if found := self.cached(name):
                results[name] = found
            else:
                missing.append(name)
        for group in batched(missing, _CONCURRENCY, strict=False):
            finds = [self._find(ask, name, deadline) for name in group]
            results.update(zip(group, await asyncio.gather(*finds), strict=True))
        return results

    async def _find(self, ask: Ask, name: Name, deadline: float) -> Found:
        """Looks up a name, unless a concurrent lookup supplies the result."""
        loop = asyncio.get_running_loop()
        other = self._in_progress.get(name)
        if other is not None and other.get_loop() is loop:  # A fork may have left the future.
            earlier = self._found.get(name)
            await asyncio.wait([other], timeout=_time_left(deadline))
            found = self._found.get(name)
            if found is not None and found is not earlier:
                return found
        ended = loop.create_future()
        self._in_progress[name] = ended
        try:
            found = await _look_up(ask, *name, _time_left(deadline))
        except TaskqError as error:
            return Found(until=0.0, error=error)
        finally:
            ended.set_result(None)
            if self._in_progress.get(name) is ended:
                del self._in_progress[name]
        if len(self._found) >= _NAME_COUNT_MAX:
            self.forget()
        self._found[name] = found
        return found


async def _look_up(ask: Ask, queue: str, name: str, secs: float) -> Found:
    if name == GRAPH_NAME:
        # The mark tells the graph's worker that the parts are submitted by name.
        return Found(time.monotonic() + CACHE_SECS)
    try:
        definition = Lookups.parse(await ask(GetFunction(queue, name), secs))
    except RequestRefused as error:
        if error.code == ErrorCode.NOT_FOUND:
            return Found(time.monotonic() + MISS_SECS)
        if error.code in _UNREADABLE:
            return Found(time.monotonic() + CACHE_SECS)
        raise
    return Found(time.monotonic() + CACHE_SECS, definition)


# With these errors, the task is marked. If the submit has the same problem, the cluster refuses it.
_UNREADABLE = (ErrorCode.PERMISSION_DENIED, ErrorCode.INVALID_REQUEST, ErrorCode.WRONG_STATE)
_BY_CHANNEL: WeakKeyDictionary[Channel, Lookups] = WeakKeyDictionary()


def lookups_of(channel: Channel) -> Lookups:
    """Returns the lookups of a client's channel."""
    return _BY_CHANNEL.get(channel) or _BY_CHANNEL.setdefault(channel, Lookups())


def forget_lookups() -> None:
    """Empties the caches of all clients, because this process has published functions."""
    for reference in _BY_CHANNEL.keyrefs():
        if channel := reference():
            lookups_of(channel).forget()


def _time_left(deadline: float) -> float:
    return max(deadline - time.monotonic(), 0.0)


def names_in(tasks: Sequence[Any], passed: Iterable[Passed]) -> set[Name]:
    """Returns the functions of the tasks that are submitted by name. It skips errors in `tasks`."""
    return {
        (task.queue, task.name)
        for task, options in zip(tasks, passed, strict=False)
        if options is not None and not isinstance(task, TaskqError) and task.name
    }


def are_all_plain(results: Mapping[Name, Found]) -> bool:
    """Returns whether all functions are published without options. Their tasks need no change."""
    return all(found.definition and not found.definition.has_options for found in results.values())


def completed(
    tasks: Sequence[Any], passed: Iterable[Passed], results: Mapping[Name, Found]
) -> Iterator[Any]:
    """Yields for each task the task to send, or an error. `results` is for `names_in` the tasks."""
    complete = Completer().complete
    for task, options in zip(tasks, passed, strict=False):
        if options is None or isinstance(task, TaskqError) or not task.name:
            yield task
            continue
        name = (task.queue, task.name)
        try:
            yield complete(task, options, name, results[name])
        except TaskqError as error:
            yield error


async def complete_marked(
    lookups: Lookups, ask: Ask, tasks: Sequence[Submit], secs: float
) -> list[Submit | TaskqError]:
    """Completes the tasks that are marked. Returns for each task the task to send, or an error."""
    passed = [() if is_marked(task) else None for task in tasks]
    results = await lookups.find(ask, names_in(tasks, passed), secs)
    return list(completed(tasks, passed, results))


def has_marked_tasks(request: Any) -> bool:
    """Returns whether a request creates any task that is marked."""
    if type(request) is PutSteps and not request.children:
        return False  # A shortcut for the ordinary step of a workflow.
    return any(map(is_marked, tasks_in(request)))


async def complete_request(channel: Channel, request: Any, secs: float) -> Any:
    """Returns a request in which the marked tasks are completed. Call it on the channel's loop.

    Raises InvalidRequest if one cannot be completed, and the errors of `Channel.send`.
    """
    if not has_marked_tasks(request):
        return request
    tasks = []
    for task in await complete_marked(lookups_of(channel), channel.send, tasks_in(request), secs):
        if isinstance(task, TaskqError):
            raise task
        tasks.append(task)
    return with_tasks(request, tasks)
