"""Stops one tenant from using the task ids, limits and queues of another in new tasks.

A tenant has a *limited key*, which is an API key for the queues that match a pattern. Task ids and
named limits are shared by the whole cluster, so checking a task's queue is not enough. The client's
node does the further checks, because it knows all keys.

A pattern *owns* each limit whose name it matches. For example, `acme-*` owns the limit `acme-api`.

- A key may use the limits that its pattern owns.
- Any key may use a limit for a task whose queue matches every pattern that owns the limit. If
  `acme-*` is the only owner of `acme-api`, any task in the queue `acme-mail` may use that limit.
- Everybody may use a limit that has no owner.

A graph submits a declared set of child tasks. The worker that runs it may have access to more
queues than its submitter. So the submitter's pattern is stored in a header of the graph, and the
children's queues must match that pattern.
"""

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

# The commands that send a signal, and may also start the task that receives it.
_STARTING = Deliver, DeliverFromRun
# All commands that can create tasks. `WITH_TIMINGS` are the commands that define schedules.
MAKE_TASKS = frozenset(
    {SubmitTask, SubmitTasks, Enqueue, PutSteps, Wait, TriggerSchedule, *_STARTING, *WITH_TIMINGS}
)
# Each task in a batch is a plain list of `SubmitTask` fields. Trailing fields may be omitted.
_ID = SubmitTask._fields.index("id")
_QUEUE = SubmitTask._fields.index("queue")
_NAME = SubmitTask._fields.index("name")
_HEADERS = SubmitTask._fields.index("headers")
_DEFAULTS = list(SubmitTask(None, ""))  # the values of omitted fields, by position
# The maximum number of (queue, limit) pairs in one request.
_LIMIT_USE_COUNT_MAX = BATCH_COUNT_MAX * LIMITS_PER_TASK_MAX
_OWNER_CACHE_SIZE = 1_024


class Tenants:
    """Decides who may use a limit. `patterns` are the queue patterns of all limited keys."""

    def __init__(self, patterns: Iterable[str] = ()) -> None:
        self.renew(patterns)

    def renew(self, patterns: Iterable[str]) -> None:
        """Replaces the patterns after the API keys have changed."""
        self._patterns = frozenset(patterns)
        self._owners = lru_cache(_OWNER_CACHE_SIZE)(self._find_owners)

    def refusal_of(self, command: Any, pattern: str) -> Refusal | None:
        """Checks a command that creates tasks. Returns a refusal, or None if it is allowed.

        `pattern` is the queue pattern of the sender's key.
        """
        # A *keyed* id is one that the cluster derives from an idempotency key.
        if type(command) is SubmitTask and not is_keyed(command.id):
            return None  # a `SubmitTask` cannot name limits, so there is nothing more to check
        if any(map(is_keyed, _ids_in(command))):
            text = "id: ids of this form are reserved for idempotency keys"
            return refuse(ErrorCode.PERMISSION_DENIED, text)
        limit_uses = {
            (queue, name)
            for queue, terms in _terms_in(command)
            for name in limit_names(terms.get("limits", ""))
        }
        if len(limit_uses) > _LIMIT_USE_COUNT_MAX:
            return refuse(ErrorCode.INVALID_REQUEST, "limits: too many for one request")
        for queue, name in sorted(limit_uses):
            if text := self.why_not_limit(queue, name, [pattern]):
                return refuse(ErrorCode.PERMISSION_DENIED, text)
        return None

    def why_denied(self, fields: list[Any], patterns: Sequence[str] = ()) -> str:
        """Returns why a new task may not use one of its limits, or "" if it may use them all."""
        limits = terms_in(fields).get("limits", "")
        names = sorted(set(limit_names(limits)))
        for name in names[:LIMITS_PER_TASK_MAX]:  # a task with more limits is refused anyway
            reason = self.why_not_limit(fields[_QUEUE], name, patterns)
            if reason:
                return reason
        return ""

    def why_not_limit(self, queue: str, name: str, patterns: Sequence[str]) -> str:
        """Returns why a task in `queue` may not use the limit `name`, or "" if it may.

        `patterns` are the patterns of the task's submitters, or empty if they are unknown. A task
        in nested graphs can have several submitters.
        """
        if patterns and all(fnmatchcase(name, pattern) for pattern in patterns):
            return ""  # every submitter owns the limit
        if all(fnmatchcase(queue, owner) for owner in self._owners(name)):
            return ""  # the queue matches every owner, or the limit has no owner
        return f"limits: {name[:200]} belongs to the keys of other queues"

    def _find_owners(self, name: str) -> list[str]:
        return [pattern for pattern in self._patterns if fnmatchcase(name, pattern)]


def _members_in(command: Any) -> list[Any]:
    """Returns the new tasks in a batch, signal or workflow command, each as a list of fields."""
    if type(command) in _STARTING:
        return [command.start] if command.start else []
    if type(command) in (PutSteps, Wait):
        return [fields for _, fields, *_ in command.children]
    if type(command) in (SubmitTasks, Enqueue):
        return list(command.tasks)
    return []


def _ids_in(command: Any) -> list[bytes | None]:
    return [getattr(command, "id", None), *[fields[_ID] for fields in _members_in(command)]]


def _terms_in(command: Any) -> Iterator[tuple[str, Mapping[str, str]]]:
    """Yields the queue and the terms (further options, such as limits) of each task or schedule."""
    if type(command) in WITH_TIMINGS:
        yield from ((put.queue, put.terms) for put in puts_in(command))
    elif type(command) is not SubmitTasks:  # the tasks in a `SubmitTasks` have no terms
        yield from ((fields[_QUEUE], terms_in(fields)) for fields in _members_in(command))


def with_pattern(command: Any, pattern: str) -> Any:
    """Returns the command with `pattern` added to each graph that it submits.

    Returns a refusal if a graph already has the maximum number of headers.
    """
    try:
        return _add_pattern(command, pattern)
    except ValueError as error:
        return refuse(ErrorCode.INVALID_REQUEST, str(error))


def patterns_of(machine: Machine, task_id: bytes) -> list[str]:
    """Returns the queue patterns that a graph is limited to. Other tasks have none."""
    task = machine.state.tasks.load(task_id)
    if task is None:
        return []
    return task.headers.get(SCOPE_HEADER, "").splitlines()


def _add_pattern(command: Any, pattern: str) -> Any:
    """Adds the pattern to the headers of each graph. Lists of fields are changed in place."""
    command_class = type(command)
    if command_class in (SubmitTask, PutSchedule):
        name = command.name if command_class is SubmitTask else command.task
        if not name.startswith(GRAPH_NAME):
            return command
        return command._replace(headers=_headers(command.headers, pattern))
    if command_class in WITH_TIMINGS:
        return command._replace(
            schedules=[list(_add_pattern(put, pattern)) for put in puts_in(command)]
        )
    for fields in _members_in(command):
        if len(fields) > _NAME and fields[_NAME].startswith(GRAPH_NAME):
            # Fill in any omitted fields, up to and including the headers.
            fields.extend(_DEFAULTS[len(fields) : _HEADERS + 1])
            fields[_HEADERS] = _headers(fields[_HEADERS], pattern)
    return command


def _headers(original: dict[str, str], pattern: str) -> dict[str, str]:
    headers = {**original, SCOPE_HEADER: pattern}
    if len(headers) > HEADER_COUNT_MAX:
        raise ValueError(
            f"headers: a graph of a limited key may have {HEADER_COUNT_MAX - 1} at most"
        )
    return headers
