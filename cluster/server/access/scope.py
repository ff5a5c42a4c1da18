"""What a key that is limited to some queues may do: one rule for each message.

The rules are applied on the node that carries a request out, because only the leader knows for
certain which queue a task is in. The scope travels there with the request (`forward_messages.py`).

A message without a rule is refused. So are messages about the cluster as a whole. A task of another
queue is answered as one that does not exist.

Worker ids are not secret, and a client that names one acts for that worker. So the node that a
client is connected to replaces each worker id from a limited key by one of the key's scope
(`Scope.known_as`). Then the key cannot name a worker of another scope, or of a key for all queues.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from fnmatch import fnmatchcase
from functools import partial
from hashlib import sha256
from typing import Any

from taskq import commands
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.machine import SCOPE_RULES, Machine
from taskq.machine.store.task import shown
from taskq.messages.flow import Enqueue, RetryAfter
from taskq.registry import MESSAGE_OF, Message

# Positions of fields in the members of batches, which are plain lists.
_ID, _QUEUE = 0, 1


# The first bytes of a worker's id, of 16, that tell its scope.
_MARK_SIZE = 8


class Scope:
    """The queues whose names match a pattern, and the workers of the keys with that pattern.

    A pattern may have `*`, `?` and `[...]`; case counts. `only`: the queue, if the pattern is the
    name of a single one. `mark`: what the ids of its workers begin with."""

    __slots__ = ("covers", "mark", "only", "pattern")

    def __init__(self, pattern: str) -> None:
        self.pattern = pattern
        self.only = None if set(pattern) & set("*?[") else pattern
        self.covers: Callable[[str], bool] = partial(fnmatchcase, pat=pattern)
        self.mark = sha256(pattern.encode()).digest()[:_MARK_SIZE]

    def holds(self, worker_id: bytes) -> bool:
        """Whether a worker belongs to this scope."""
        return worker_id.startswith(self.mark)

    def known_as(self, worker_id: bytes) -> bytes:
        """The id in the cluster of the worker that a client of this scope calls `worker_id`."""
        return self.mark + sha256(worker_id).digest()[: len(worker_id) - _MARK_SIZE]


def _anything(_scope: Scope, _machine: Machine, _command: Any) -> None:
    """Always allowed: the answer has nothing of other queues, or leaves it out."""


def _by_queue(scope: Scope, _machine: Machine, command: Any) -> Refusal | None:
    """If no queue is named (nil), all queues of the scope are meant."""
    return None if command.queue is None else _queue(scope, command.queue)


def _by_task(scope: Scope, machine: Machine, command: Any) -> Refusal | None:
    return _task(scope, machine, command.task_id)


def _by_worker(_scope: Scope, _machine: Machine, _command: Any) -> None:
    """Always allowed: `limit` has replaced the worker id by one of this scope."""


def _by_feature(scope: Scope, machine: Machine, command: Any) -> Refusal | None:
    return machine.out_of_scope(command, scope)


def _claim(scope: Scope, _machine: Machine, command: commands.ClaimTask) -> Refusal | None:
    """All queues must be covered. The worker is of this scope (`limit`), so a repeated claim
    returns only tasks that a key of this scope was given before."""
    refusals = (_queue(scope, queue) for queue in command.queues)
    return next(filter(None, refusals), None)


def _queue(scope: Scope, queue: str) -> Refusal | None:
    if scope.covers(queue):
        return None
    text = f"the key is limited to the queues {scope.pattern}, which does not include {queue}"
    return refuse(ErrorCode.PERMISSION_DENIED, text)


def _task(scope: Scope, machine: Machine, task_id: bytes) -> Refusal | None:
    queue = machine.queue_of(task_id)
    if queue is not None and scope.covers(queue):
        return None
    return refuse(ErrorCode.NOT_FOUND, f"there is no task {shown(task_id)}")


Rule = Callable[[Scope, Machine, Any], Refusal | None]

RULES: dict[type, Rule] = {
    commands.Ping: _anything,
    commands.GetCluster: _anything,
    commands.GetHistory: _anything,
    commands.SubmitTask: _by_queue,
    commands.ClaimTask: _claim,
    commands.TaskResult: _by_task,
    commands.Ack: _by_task,
    RetryAfter: _by_task,
    commands.Nack: _by_task,
    commands.ExtendLease: _by_task,
    commands.CancelTask: _by_task,
    commands.Heartbeat: _by_worker,
    commands.RegisterWorker: _by_worker,
    commands.DeregisterWorker: _by_worker,
    commands.QueryStatus: _by_task,
    commands.DescribeTask: _by_task,
    commands.GetStats: _anything,
    commands.ListTasks: _by_queue,
    commands.ListWorkers: _anything,
    commands.ExplainTasks: _anything,
    commands.FindTasks: _anything,
    commands.ExplainQueues: _anything,
    commands.ListQueues: _anything,
    commands.ListDead: _by_queue,
    commands.ListFailures: _by_queue,
    commands.CreateQueue: _by_queue,
    commands.PauseQueue: _by_queue,
    commands.ResumeQueue: _by_queue,
    commands.PurgeQueue: _by_queue,
    commands.DeleteQueue: _by_queue,
    **dict.fromkeys(SCOPE_RULES, _by_feature),
}

# Batches are not refused as a whole: each member is judged by itself.
MEMBER_RULES: dict[type, Rule] = {
    commands.SubmitTasks: lambda scope, _, task: _queue(scope, task[_QUEUE]),
    Enqueue: lambda scope, _, task: _queue(scope, task[_QUEUE]),
    commands.TaskResults: lambda scope, machine, outcome: _task(scope, machine, outcome[_ID]),
    commands.RedriveDead: _task,
    commands.DeleteDead: _task,
}

_OF_WORKERS = frozenset(shape for shape in RULES if "worker_id" in shape._fields)  # type: ignore[attr-defined]

# The messages that a limited key may send, if its role allows them.
LIMITED_CODES = frozenset(MESSAGE_OF[shape].code for shape in (*RULES, *MEMBER_RULES))


def limit(handle: Callable[[Any, Any], None], scope: Scope) -> Callable[[Any, Any], None]:
    """A handler that adds the scope to each request, and replaces its worker id by one of the
    scope. Both stay with the request if it goes to another node."""

    def handle_limited(session: Any, tag: Any) -> None:
        arrival, request = tag
        command = request.command
        if type(command) in _OF_WORKERS:
            command = command._replace(worker_id=scope.known_as(command.worker_id))
        handle(session, (arrival, request._replace(command=command, scope=scope)))

    return handle_limited


def lacking(message: Message) -> Refusal:
    """The refusal of a message that the role or the limit of the key does not allow."""
    text = f"{message.name} needs the role {message.role.value}"
    if message.code not in LIMITED_CODES:
        text += ", with a key for all queues"
    return refuse(ErrorCode.PERMISSION_DENIED, text)


def refusal_of(scope: Scope, machine: Machine, command: Any) -> Refusal | None:
    """Why a request of a limited key is refused as a whole, or None."""
    shape = type(command)
    if shape in MEMBER_RULES:
        return None
    rule = RULES.get(shape)
    if rule is None:
        return lacking(MESSAGE_OF[shape])
    return rule(scope, machine, command)


def refusals_of(scope: Scope, machine: Machine, batch: Any) -> Sequence[Refusal | None]:
    """One refusal or None for each member of a batch, which is the first field of its message."""
    rule = MEMBER_RULES[type(batch)]
    return [rule(scope, machine, member) for member in batch[0]]
