"""What a key that is limited to some queues may do. Each message names its rule (`By`).

The rules are applied on the node that carries a request out, because only the leader knows for
certain which queue a task is in. The scope travels there with the request (`forward_messages.py`).

A message that names no rule is refused. A task of another queue is answered as one that does not
exist.

Worker ids are not secret, and a client that names one acts for that worker. So the node that a
client is connected to replaces each worker id from a limited key by one of the key's scope
(`Scope.known_as`). Then the key cannot name a worker of another scope, or of a key for all queues.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from fnmatch import fnmatchcase
from functools import partial
from hashlib import sha256
from itertools import compress
from typing import Any

from cluster.server.access.tenants import MAKE_TASKS, Tenants, with_pattern
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.fields import kinds_of, record_in
from taskq.machine.machine import Machine
from taskq.machine.steps.answers import read_answer
from taskq.machine.store.task import shown
from taskq.messages.actions import StopWorker
from taskq.messages.catalogue import PublishFunctions
from taskq.messages.flow import PauseRun
from taskq.messages.mailbox import ReadAnswer
from taskq.messages.steps import LoadSteps
from taskq.registry import MESSAGE_OF, By, Message
from taskq.text.refusal_text import missing_role_text

# The first bytes of a worker's id, of 16, that tell its scope.
_MARK_SIZE = 8


class Scope:
    """The queues whose names match a pattern, and the workers of the keys with that pattern.

    A pattern may have `*`, `?` and `[...]`; case counts. `only`: the queue, if the pattern is the
    name of a single one. `mark`: what the ids of its workers begin with. `tenants` is set
    on the node that the client is connected to."""

    __slots__ = ("covers", "mark", "only", "pattern", "tenants")

    def __init__(self, pattern: str, tenants: Tenants | None = None) -> None:
        self.pattern = pattern
        self.tenants = tenants
        self.only = None if set(pattern) & set("*?[") else pattern
        self.covers: Callable[[str], bool] = partial(fnmatchcase, pat=pattern)
        self.mark = sha256(pattern.encode()).digest()[:_MARK_SIZE]

    def holds(self, worker_id: bytes) -> bool:
        """Whether a worker belongs to this scope."""
        return worker_id.startswith(self.mark)

    def known_as(self, worker_id: bytes) -> bytes:
        """The id in the cluster of the worker that a client of this scope calls `worker_id`."""
        return self.mark + sha256(worker_id).digest()[: len(worker_id) - _MARK_SIZE]


def _queue(scope: Scope, _machine: Machine, queue: str | None) -> Refusal | None:
    """If no queue is named, all queues of the scope are meant."""
    if queue is None or scope.covers(queue):
        return None
    text = f"the key is limited to the queues {scope.pattern}, which does not include {queue}"
    return refuse(ErrorCode.PERMISSION_DENIED, text)


def _queues(scope: Scope, machine: Machine, queues: list[str]) -> Refusal | None:
    """The worker of a claim is of this scope (`with_scope`), so a repeated claim returns only tasks
    that a key of this scope was given before."""
    return next(filter(None, (_queue(scope, machine, queue) for queue in queues)), None)


def _task(scope: Scope, machine: Machine, task_id: bytes) -> Refusal | None:
    queue = machine.queue_of(task_id)
    if queue is not None and scope.covers(queue):
        return None
    return refuse(ErrorCode.NOT_FOUND, f"there is no task {shown(task_id)}")


# Rules that judge the value of one field. The value of each `By` is that field's name.
_JUDGES: dict[By, Callable[[Scope, Machine, Any], Refusal | None]] = {
    By.QUEUE: _queue,
    By.QUEUES: _queues,
    By.TASK: _task,
}
_RULES = {row.shape: row.scope for row in MESSAGE_OF.values() if row.scope and row.scope != By.DENY}

# Batches are not refused as a whole: each member is judged by itself.
BY_MEMBER = frozenset(one for one in _RULES if MESSAGE_OF[one].member and _RULES[one] in _JUDGES)

# Messages that a worker sends about itself. An operator names a worker by its id in the cluster.
_OF_WORKERS = frozenset(one for one in _RULES if hasattr(one, By.WORKER.value)) - {StopWorker}

# The messages that a limited key may send, if its role allows them.
LIMITED_CODES = frozenset(MESSAGE_OF[shape].code for shape in _RULES)


def with_scope(handle: Callable[[Any, Any], None], scope: Scope) -> Callable[[Any, Any], None]:
    """A handler that adds the scope to each request, and replaces its worker id by one of the
    scope. Both stay with the request if it goes to another node."""

    def handle_limited(session: Any, tag: Any) -> None:
        request = tag.request
        command, tenants = request.command, scope.tenants
        if type(command) in MAKE_TASKS:
            refusal = tenants.refusal_of(command, scope.pattern) if tenants else None
            command = refusal or with_pattern(command, scope.pattern)
            if type(command) is Refusal:
                session.deliver(tag, command)
                return
        elif type(command) is PublishFunctions:  # a worker may serve only some queues of its app
            own = list(compress(command.functions, map(scope.covers, command.queues)))
            command = command._replace(functions=own, tenant=scope.pattern)
        if type(command) in _OF_WORKERS:
            command = command._replace(worker_id=scope.known_as(command.worker_id))
        handle(session, tag._replace(request=request._replace(command=command, scope=scope)))

    return handle_limited


def lacking(message: Message) -> Refusal:
    """The refusal of a message that the role or the limit of the key does not allow."""
    text = missing_role_text(message.name, message.role.value)
    if message.code not in LIMITED_CODES:
        text += ", with a key for all queues"
    return refuse(ErrorCode.PERMISSION_DENIED, text)


def refusal_of(
    scope: Scope, machine: Machine, command: Any, tenants: Tenants | None = None
) -> Refusal | None:
    """Why a request of a limited key is refused as a whole, or None."""
    shape = type(command)
    rule = _RULES.get(shape)
    if rule is None:
        return lacking(MESSAGE_OF[shape])
    if rule is By.FEATURE:
        refusal = machine.out_of_scope(command, scope)
        if refusal is None and shape is PauseRun and tenants is not None:
            # A key for all queues may have given the task a limit of another tenant.
            queue = machine.queue_of(command.task_id) or ""
            if text := tenants.why_not_limit(queue, command.limit, [scope.pattern]):
                return refuse(ErrorCode.PERMISSION_DENIED, text)
        return refusal
    if shape is ReadAnswer and command.wait_ms:  # a wait would tell that the signal exists
        answer = read_answer(machine.state, command, scope)
        return answer if isinstance(answer, Refusal) else None
    if shape is LoadSteps and command.yields_to:
        return _task(scope, machine, command.task_id) or _queues(scope, machine, command.yields_to)
    if rule in (By.ANSWER, By.WORKER) or shape in BY_MEMBER:
        return None
    return _JUDGES[rule](scope, machine, getattr(command, rule.value))


def refusals_of(scope: Scope, machine: Machine, batch: Any) -> Sequence[Refusal | None]:
    """One refusal or None for each member of a batch, which is the first field of its message.
    A member is the value to judge, or a record as a plain list."""
    rule, values = _RULES[type(batch)], batch[0]
    if record := record_in(kinds_of(batch.__class__)[batch._fields[0]]):
        place = list(kinds_of(record)).index(rule.value)
        values = [member[place] for member in values]
    judge = _JUDGES[rule]
    return [judge(scope, machine, value) for value in values]
