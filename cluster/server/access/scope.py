"""Checks the requests of API keys that are limited to some queues.

The queues of such a *limited key* are its *scope*. The message registry gives each message a rule
(`By`) that says how to check it, for example by its queue or by its task. A message without a rule
is refused. A task outside the scope is reported as not found.

The node that executes a request applies the rule, because only the leader knows for certain which
queue a task is in. A forwarded request carries its scope with it (see `forward_messages.py`).

Worker ids are not secret, and any client that sends a worker's id acts as that worker. So when a
client with a limited key sends a worker id, the node translates the id into one that is specific to
the scope (`Scope.known_as`). The client therefore cannot impersonate a worker outside its scope.
"""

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
from taskq.text.refusal_text import missing_role_text, no_task_text

# The length of the prefix that identifies the scope in a 16-byte worker id.
_MARK_SIZE = 8


class Scope:
    """The queues whose names match a pattern, and the workers whose keys have that pattern.

    A pattern is case-sensitive, and may contain `*`, `?` and `[...]`.
    """

    __slots__ = ("covers", "mark", "only", "pattern", "tenants")

    def __init__(self, pattern: str, tenants: Tenants | None = None) -> None:
        self.pattern = pattern
        # Decides which keys may use which rate and concurrency limits. It is set only on the node
        # that the client is connected to.
        self.tenants = tenants
        has_wildcards = bool(set(pattern) & set("*?["))
        # The name of the queue, if the pattern can match only one.
        self.only = None if has_wildcards else pattern
        # Returns whether a queue name is within the scope.
        self.covers: Callable[[str], bool] = partial(fnmatchcase, pat=pattern)
        # The prefix of the ids of this scope's workers.
        self.mark = sha256(pattern.encode()).digest()[:_MARK_SIZE]

    def holds(self, worker_id: bytes) -> bool:
        """Returns whether a worker belongs to this scope."""
        return worker_id.startswith(self.mark)

    def known_as(self, worker_id: bytes) -> bytes:
        """Translates a client's worker id into the cluster's id, which has the same length."""
        return self.mark + sha256(worker_id).digest()[: len(worker_id) - _MARK_SIZE]


def _check_queue(scope: Scope, _machine: Machine, queue: str | None) -> Refusal | None:
    """Refuses a queue outside the scope. None is allowed, and means all queues of the scope."""
    if queue is None or scope.covers(queue):
        return None
    text = f"the key is limited to the queues {scope.pattern}, which does not include {queue}"
    return refuse(ErrorCode.PERMISSION_DENIED, text)


def _check_queues(scope: Scope, machine: Machine, queues: list[str]) -> Refusal | None:
    """Refuses the first queue that is outside the scope.

    A retried claim returns the tasks of the original claim, whichever queues the retry names. That
    needs no extra check. Both claims have the same worker id, so the original claim was checked
    against the same scope.
    """
    for queue in queues:
        refusal = _check_queue(scope, machine, queue)
        if refusal is not None:
            return refusal
    return None


def _check_task(scope: Scope, machine: Machine, task_id: bytes) -> Refusal | None:
    """Refuses a task outside the scope as if it did not exist."""
    queue = machine.queue_of(task_id)
    if queue is not None and scope.covers(queue):
        return None
    return refuse(ErrorCode.NOT_FOUND, no_task_text(shown(task_id)))


# The rules that check a single field. The value of each `By` member is that field's name.
_FIELD_CHECKS: dict[By, Callable[[Scope, Machine, Any], Refusal | None]] = {
    By.QUEUE: _check_queue,
    By.QUEUES: _check_queues,
    By.TASK: _check_task,
}
# The rule of each message class ("shape") that a limited key may send.
_RULES = {
    message.shape: message.scope  # a message's `scope` attribute is its `By` rule
    for message in MESSAGE_OF.values()
    if message.scope and message.scope != By.DENY
}

# The batch messages whose items ("members") are checked and refused individually.
BY_MEMBER = frozenset(
    shape for shape in _RULES if MESSAGE_OF[shape].member and _RULES[shape] in _FIELD_CHECKS
)

# The messages whose worker id is translated. `StopWorker` is excluded, because it comes from an
# operator, who already sees and sends the translated id.
_OF_WORKERS = frozenset(shape for shape in _RULES if hasattr(shape, By.WORKER.value)) - {StopWorker}

# The messages that a limited key may send, if its role allows them.
LIMITED_CODES = frozenset(MESSAGE_OF[shape].code for shape in _RULES)


def with_scope(handle: Callable[[Any, Any], None], scope: Scope) -> Callable[[Any, Any], None]:
    """Wraps a request handler for a client with a limited key.

    The wrapper checks new tasks, attaches the scope to the request, and translates its worker id.
    These changes stay with the request if it is forwarded to another node.
    """

    def handle_limited(session: Any, tag: Any) -> None:
        request = tag.request
        command = request.command
        tenants = scope.tenants
        if type(command) in MAKE_TASKS:
            refusal = tenants.refusal_of(command, scope.pattern) if tenants else None
            if refusal:
                command = refusal
            else:
                # Records the scope in tasks that will submit a graph of child tasks.
                command = with_pattern(command, scope.pattern)  # may also return a refusal
            if type(command) is Refusal:
                session.deliver(tag, command)
                return
        elif type(command) is PublishFunctions:
            # A worker announces all task functions of its app. Keep those with a queue in scope.
            is_covered = map(scope.covers, command.queues)
            functions_in_scope = list(compress(command.functions, is_covered))
            command = command._replace(functions=functions_in_scope, tenant=scope.pattern)
        if type(command) in _OF_WORKERS:
            command = command._replace(worker_id=scope.known_as(command.worker_id))
        scoped_request = request._replace(command=command, scope=scope)
        handle(session, tag._replace(request=scoped_request))

    return handle_limited


def permission_refusal(message: Message) -> Refusal:
    """Returns the refusal for a message that the key's role or scope does not allow."""
    text = missing_role_text(message.name, message.role.value)
    if message.code not in LIMITED_CODES:
        text += ", with a key for all queues"
    return refuse(ErrorCode.PERMISSION_DENIED, text)


def refusal_of(
    scope: Scope, machine: Machine, command: Any, tenants: Tenants | None = None
) -> Refusal | None:
    """Checks a request as a whole against a scope. Returns a refusal, or None if it is allowed."""
    shape = type(command)
    rule = _RULES.get(shape)
    if rule is None:
        return permission_refusal(MESSAGE_OF[shape])
    if rule is By.FEATURE:  # the state machine has a special check for this message
        refusal = machine.out_of_scope(command, scope)
        if refusal is None and shape is PauseRun and tenants is not None:
            # `PauseRun` pauses one of the task's rate or concurrency limits. Check the limit too:
            # if an unrestricted key submitted the task, the limit may belong to another scope.
            queue = machine.queue_of(command.task_id) or ""
            text = tenants.why_not_limit(queue, command.limit, [scope.pattern])
            if text:
                return refuse(ErrorCode.PERMISSION_DENIED, text)
        return refusal
    if shape is ReadAnswer and command.wait_ms:
        # This query waits for a workflow's answer to a signal. Check the scope first, because a
        # refusal that came only after the wait would reveal that the signal exists.
        answer = read_answer(machine.state, command, scope)
        return answer if isinstance(answer, Refusal) else None
    if shape is LoadSteps and command.yields_to:  # this request names queues as well as a task
        refusal = _check_task(scope, machine, command.task_id)
        return refusal or _check_queues(scope, machine, command.yields_to)
    if rule in (By.ANSWER, By.WORKER) or shape in BY_MEMBER:
        # These are enforced elsewhere. For `By.ANSWER`, the reply omits other queues. For
        # `By.WORKER`, `with_scope` translates the id. Batches are checked by `refusals_of`.
        return None
    return _FIELD_CHECKS[rule](scope, machine, getattr(command, rule.value))


def refusals_of(scope: Scope, machine: Machine, batch: Any) -> Sequence[Refusal | None]:
    """Checks each member of a batch against a scope. Returns a refusal or None for each.

    The batch's first field is the list of its members. A member is either a plain value, such as a
    task id, or a list of fields. In a list, the field that the rule names is checked.
    """
    rule = _RULES[type(batch)]
    values = batch[0]
    members_field = batch._fields[0]
    # `kinds_of` maps a class's field names to their types. `record_in` gives None for plain values.
    member_class = record_in(kinds_of(batch.__class__)[members_field])
    if member_class:
        field_index = list(kinds_of(member_class)).index(rule.value)
        values = [member[field_index] for member in values]
    check = _FIELD_CHECKS[rule]
    return [check(scope, machine, value) for value in values]
