"""What a limited key may not name in a new task, although the task's queue is its own.

Ids and limits are shared by the whole cluster. The node that the client is connected to checks
them, because it has the patterns of all keys.

A limit belongs to each pattern that matches its name. A key with such a pattern may use it. Any
other key may use it only for a queue that all of these patterns match, so a further key never opens
a limit to anybody else. A limit that belongs to no pattern is shared.

A graph is run by a worker whose key may cover more queues than that of its submitter. So a graph
from a limited key gets a header with the key's pattern, which its children must match.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from functools import lru_cache
from typing import Any

from taskq.commands import SubmitTask, SubmitTasks
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import BATCH_COUNT_MAX, HEADER_COUNT_MAX, LIMITS_PER_TASK_MAX
from taskq.machine.machine import Machine
from taskq.machine.schedules.admission import WITH_TIMINGS, puts_in
from taskq.messages.flow import Enqueue, terms_in
from taskq.messages.keyed_ids import is_keyed
from taskq.messages.mailbox import Deliver, DeliverFromRun
from taskq.messages.schedules import PutSchedule, TriggerSchedule
from taskq.messages.steps import GRAPH_NAME, SCOPE_HEADER, PutSteps, Wait
from taskq.messages.terms import limit_names

_STARTING = Deliver, DeliverFromRun
MAKE_TASKS = frozenset(
    {SubmitTask, SubmitTasks, Enqueue, PutSteps, Wait, TriggerSchedule, *_STARTING, *WITH_TIMINGS}
)
# The members of a batch are plain lists, which may lack fields at their end.
_ID, _QUEUE = SubmitTask._fields.index("id"), SubmitTask._fields.index("queue")
_NAME, _HEADERS = SubmitTask._fields.index("name"), SubmitTask._fields.index("headers")
_DEFAULTS = list(SubmitTask(None, ""))
_NAMED_COUNT_MAX = BATCH_COUNT_MAX * LIMITS_PER_TASK_MAX
_KNOWN_COUNT_MAX = 1_024


class Tenants:
    """Knows which keys own a limit. `patterns` are those of the limited keys."""

    def __init__(self, patterns: Iterable[str] = ()) -> None:
        self.renew(patterns)

    def renew(self, patterns: Iterable[str]) -> None:
        """The API keys were replaced."""
        self._patterns = frozenset(patterns)
        self._owners = lru_cache(_KNOWN_COUNT_MAX)(self._find_owners)

    def refusal_of(self, command: Any, pattern: str) -> Refusal | None:
        """Why a command of `MAKE_TASKS` from a key with this pattern is refused, or None."""
        if type(command) is SubmitTask and not is_keyed(command.id):
            return None  # the usual case
        if any(map(is_keyed, _ids_in(command))):
            text = "id: ids of this form are reserved for idempotency keys"
            return refuse(ErrorCode.PERMISSION_DENIED, text)
        named = {
            (queue, name)
            for queue, terms in _terms_in(command)
            for name in limit_names(terms.get("limits", ""))
        }
        if len(named) > _NAMED_COUNT_MAX:
            return refuse(ErrorCode.INVALID_REQUEST, "limits: too many for one request")
        for queue, name in sorted(named):
            if text := self.why_not_limit(queue, name, [pattern]):
                return refuse(ErrorCode.PERMISSION_DENIED, text)
        return None

    def why_denied(self, fields: list[Any], patterns: Sequence[str] = ()) -> str:
        """Why a limited key could not submit this new task to a queue of its own, or ""."""
        # A task with more limits is refused anyway.
        names = sorted(set(limit_names(terms_in(fields).get("limits", ""))))[:LIMITS_PER_TASK_MAX]
        reasons = (self.why_not_limit(fields[_QUEUE], one, patterns) for one in names)
        return next(filter(None, reasons), "")

    def why_not_limit(self, queue: str, name: str, patterns: Sequence[str]) -> str:
        """Why a task of `queue` may not use a limit, or "". `patterns`: those of the keys that ask
        for it, if they are known. A graph inside a graph has several."""
        is_own = patterns and all(fnmatchcase(name, one) for one in patterns)
        if is_own or all(fnmatchcase(queue, one) for one in self._owners(name)):
            return ""
        return f"limits: {name[:200]} belongs to the keys of other queues"

    def _find_owners(self, name: str) -> list[str]:
        return [pattern for pattern in self._patterns if fnmatchcase(name, pattern)]


def _members_in(command: Any) -> list[Any]:
    """The new tasks that a command has as plain lists: of a batch or a signal, or children."""
    if type(command) in _STARTING:
        return [command.start] if command.start else []
    if type(command) in (PutSteps, Wait):
        return [fields for _, fields, *_ in command.children]
    return list(command.tasks) if type(command) in (SubmitTasks, Enqueue) else []


def _ids_in(command: Any) -> list[bytes | None]:
    return [getattr(command, "id", None), *[fields[_ID] for fields in _members_in(command)]]


def _terms_in(command: Any) -> Iterator[tuple[str, Mapping[str, str]]]:
    if type(command) in WITH_TIMINGS:
        yield from ((put.queue, put.terms) for put in puts_in(command))
    elif type(command) is not SubmitTasks:
        yield from ((fields[_QUEUE], terms_in(fields)) for fields in _members_in(command))


def with_pattern(command: Any, pattern: str) -> Any:
    """A command that makes tasks, with the pattern in each of its graphs; or its refusal."""
    try:
        return _marked(command, pattern)
    except ValueError as error:
        return refuse(ErrorCode.INVALID_REQUEST, str(error))


def patterns_of(machine: Machine, task_id: bytes) -> list[str]:
    """The patterns that a graph is limited to; none for another task."""
    task = machine.state.tasks.load(task_id)
    return [] if task is None else task.headers.get(SCOPE_HEADER, "").splitlines()


def _marked(command: Any, pattern: str) -> Any:
    shape = type(command)
    if shape in (SubmitTask, PutSchedule):
        name = command.name if shape is SubmitTask else command.task
        if not name.startswith(GRAPH_NAME):
            return command
        return command._replace(headers=_headers(command.headers, pattern))
    if shape in WITH_TIMINGS:
        return command._replace(schedules=[list(_marked(put, pattern)) for put in puts_in(command)])
    for fields in _members_in(command):
        if len(fields) > _NAME and fields[_NAME].startswith(GRAPH_NAME):
            fields.extend(_DEFAULTS[len(fields) : _HEADERS + 1])
            fields[_HEADERS] = _headers(fields[_HEADERS], pattern)
    return command


def _headers(given: dict[str, str], pattern: str) -> dict[str, str]:
    headers = {**given, SCOPE_HEADER: pattern}
    if len(headers) > HEADER_COUNT_MAX:
        raise ValueError(
            f"headers: a graph of a limited key may have {HEADER_COUNT_MAX - 1} at most"
        )
    return headers
