"""Validates and completes commands before they enter the replicated log.

The state machine refuses most invalid commands by itself. However, it must give the same result on
every node and in every version. It therefore cannot generate random ids, read the time zone
database, or apply rules for URLs that may change. This module does that work once, and the log
stores the resulting command.

Both real nodes and the in-memory test broker call these functions, so tests get the same refusals
as production. Add new checks here, unless they depend on a node's settings, such as its API keys or
its disk.

Two kinds of checks are elsewhere. The codec validates individual fields, and `why_no_claim`
validates the claims of workers.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

from taskq.commands import PROTOCOL_VERSION, Hello, SubmitTask, SubmitTasks
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.state import State
from taskq.machine.schedules.admission import WITH_TIMINGS, admitted, puts_in
from taskq.messages.flow import Enqueue, terms_in
from taskq.messages.mailbox import Deliver, DeliverFromRun
from taskq.messages.steps import PutSteps, Wait
from taskq.text.duration import MonthsOrYears, refuse_capital_m

# A function that returns why a webhook URL is not allowed, or None if it is allowed. A node decides
# by its settings. The test broker uses `taskq.messages.webhook_url.why_never_called`.
WhyNotNotify = Callable[[str], str | None]

# The position of a task's id. The codec leaves tasks inside a command as plain lists of fields.
_ID: Final[int] = SubmitTask._fields.index("id")


def why_no_session(hello: Hello) -> Refusal | None:
    """Returns a refusal if the client does not support this protocol version, or else None."""
    if PROTOCOL_VERSION in hello.versions:
        return None
    text = f"this node supports protocol version {PROTOCOL_VERSION}, not {hello.versions}"
    return refuse(ErrorCode.UNSUPPORTED_VERSION, text)


def check_tasks(command: Any, new_id: Callable[[], bytes], why_not_notify: WhyNotNotify) -> Any:
    """Generates missing ids for the new tasks in a command, and validates their webhook URLs.

    Returns the completed command, or a `Refusal`. Nested tasks are modified in place. This check
    can run on any node.

    An `Enqueue` submits a list of tasks, and is refused as a whole if any URL is invalid. A command
    that submits a workflow's children is not refused. Instead, the error is stored in
    `Child.invalid`, so that only the child with the invalid URL fails.
    """
    command_type = type(command)
    if command_type is SubmitTask:
        return command._replace(id=new_id()) if command.id is None else command
    if command_type is Deliver or command_type is DeliverFromRun:
        # These commands send a signal. `start` is the workflow to submit if there is no receiver.
        if not command.start:
            return command
        # The recursive call fills in the id of `command.start` in place.
        checked = check_tasks(Enqueue([command.start]), new_id, why_not_notify)
        return checked if type(checked) is Refusal else command
    if command_type is Enqueue:
        for fields in command.tasks:
            if refusal := _refused_terms(terms_in(fields), why_not_notify):
                return refusal
    if command_type is SubmitTasks or command_type is Enqueue:
        for fields in command.tasks:
            if fields[_ID] is None:
                fields[_ID] = new_id()
    elif command_type is PutSteps or command_type is Wait:
        # A workflow submits its child tasks with these commands. Each child is a list of the fields
        # of `Child`: [name, task, invalid, denied].
        for child in command.children:
            fields = child[1]  # `Child.task`
            if fields[_ID] is None:
                fields[_ID] = new_id()
            if terms := terms_in(fields):
                refusal = _refused_terms(terms, why_not_notify)
                reason = refusal.message if refusal else ""
                # Overwrite `Child.invalid` and `Child.denied`. Only a node may set these errors.
                child[2:] = (reason, "")
    return command


def check_schedules(command: Any, state: State, wall_ms: int, why_not_notify: WhyNotNotify) -> Any:
    """Validates the webhooks and timings of the schedules in a command.

    Returns the command or a `Refusal`. Cron expressions are rewritten into a form that every
    version can read. Only the leader may run this check, because its time zone database is the
    authoritative one.
    """
    if type(command) not in WITH_TIMINGS:
        return command
    for put in puts_in(command):
        if refusal := _refused_terms(put.terms, why_not_notify):
            return refusal
    return admitted(state, command, wall_ms)


def _refused_terms(terms: Mapping[str, str], why_not_notify: WhyNotNotify) -> Refusal | None:
    """Returns a refusal if a task's options (`terms`) have a forbidden webhook or rate."""
    if rate := terms.get("lane_rate"):
        try:
            refuse_capital_m(rate)
        except MonthsOrYears as error:
            return refuse(ErrorCode.INVALID_REQUEST, f"lane_rate: {error}")
    url = terms.get("notify")
    if not url:
        return None
    reason = why_not_notify(url)
    if not reason:
        return None
    return refuse(ErrorCode.INVALID_REQUEST, f"notify: {reason}")
