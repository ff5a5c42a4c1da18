"""What is checked and filled in before a command enters the log.

The state machine refuses most invalid commands by itself. But it must give the same result on every
node and in every version, so it cannot make a random id, read a table of time zones, or change its
opinion of a URL. Such things are settled here, once, and the log gets the result.

A node's dispatcher and the broker in memory both call these functions, so that a test meets the
refusals that production would. Add a new check here, unless it depends on the settings of a node,
such as its API keys or its disk. Fields are checked earlier, by the codec. Claims, which take a way
of their own, have `why_no_claim`.

Each function that takes a command returns the command to go on with, or its `Refusal`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from taskq.commands import PROTOCOL_VERSION, Hello, SubmitTask, SubmitTasks
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.state import State
from taskq.machine.schedules.admission import WITH_TIMINGS, admitted, puts_in
from taskq.messages.flow import Enqueue, terms_in
from taskq.messages.mailbox import Deliver, DeliverFromRun
from taskq.messages.steps import PutSteps, Wait

# Says why a task may not notify a URL, or returns None. A node's answer follows its settings. The
# broker in memory has none, and uses `taskq.messages.webhook_url.why_never_called`.
WhyNotNotify = Callable[[str], str | None]

# The tasks in a batch, and children, are plain lists of fields, as the codec has read them.
_ID: Final[int] = SubmitTask._fields.index("id")


def why_no_session(hello: Hello) -> Refusal | None:
    """Refuses a client that does not speak this version of the protocol."""
    if PROTOCOL_VERSION in hello.versions:
        return None
    text = f"this node supports protocol version {PROTOCOL_VERSION}, not {hello.versions}"
    return refuse(ErrorCode.UNSUPPORTED_VERSION, text)


def check_tasks(command: Any, new_id: Callable[[], bytes], why_not_notify: WhyNotNotify) -> Any:
    """Gives an id to each new task that has none, and checks its webhook. Any node can do that.

    One invalid URL refuses a whole `Enqueue`. An invalid child only fails its own step, so the
    reason is written into the `Child`. Lists of fields are changed in place.
    """
    shape = type(command)
    if shape is SubmitTask:
        return command._replace(id=new_id()) if command.id is None else command
    if shape is Deliver or shape is DeliverFromRun:
        checked = command.start and check_tasks(Enqueue([command.start]), new_id, why_not_notify)
        return checked if type(checked) is Refusal else command
    if shape is Enqueue:
        for fields in command.tasks:
            if refusal := _refused_webhook(terms_in(fields), why_not_notify):
                return refusal
    if shape is SubmitTasks or shape is Enqueue:
        for fields in command.tasks:
            if fields[_ID] is None:
                fields[_ID] = new_id()
    elif shape is PutSteps or shape is Wait:
        for child in command.children:
            fields = child[1]
            if fields[_ID] is None:
                fields[_ID] = new_id()
            if terms := terms_in(fields):
                refusal = _refused_webhook(terms, why_not_notify)
                child[2:] = refusal.message if refusal else "", ""  # `invalid` and `denied`
    return command


def check_schedules(command: Any, state: State, wall_ms: int, why_not_notify: WhyNotNotify) -> Any:
    """Checks the webhooks and timings of schedules, and rewrites cron lines so that every version
    reads them. Only the leader can do that, because its tables of time zones are those that count.
    """
    if type(command) not in WITH_TIMINGS:
        return command
    for put in puts_in(command):
        if refusal := _refused_webhook(put.terms, why_not_notify):
            return refusal
    return admitted(state, command, wall_ms)


def _refused_webhook(terms: Mapping[str, str], why_not_notify: WhyNotNotify) -> Refusal | None:
    url = terms.get("notify")
    why = why_not_notify(url) if url else None
    return refuse(ErrorCode.INVALID_REQUEST, f"notify: {why}") if why else None
