"""Messages for signals that start their receiver, and for signals that get an answer."""

from __future__ import annotations

from typing import Annotated, Final, NamedTuple

from taskq.commands import Stale, Wait
from taskq.fields import Id, Maybe, Record, Text
from taskq.levels import MAILBOX
from taskq.limits import UNIQUE_SIZE_MAX
from taskq.messages.flow import NewTask
from taskq.messages.steps import (
    NAME_SIZE_MAX,
    MaybeId,
    MaybeName,
    Signalled,
    SignalName,
    SignalValue,
    Timer,
)
from taskq.registry import By, Role, Sort, Way, message, route
from taskq.results import NAME, Flag, MaybeData, TaskId, Token, Word, Words

# Workflows that wait for the answer to one signal. There are several only if they share its key.
ASKER_COUNT_MAX: Final = 16
# The outcome of a signal while its receiver is a dead letter. It is not final.
RECEIVER_DEAD: Final = "dead"

SignalKey = Annotated[str, Text(NAME_SIZE_MAX, 1), "tells a repeat from a further signal"]
Receiver = Annotated[MaybeId, "id of the task that gets the signal; nil with a unique key"]
HolderQueue = Annotated[str | None, Maybe(NAME), "the queue of `unique`"]
Holder = Annotated[
    str, Text(UNIQUE_SIZE_MAX), "unique key of the task that gets the signal, if none is to start"
]
Start = Annotated[
    NewTask | None, Maybe(Record(NewTask)), "the task to start if none has its unique key"
]


class Answer(NamedTuple):
    """What has become of a signal."""

    task_id: Annotated[TaskId, "id of the task that has the signal"]
    outcome: Annotated[
        Word, "ok; failed: there will be no answer; dead: only after a redrive; empty: none yet"
    ] = ""
    value: Annotated[MaybeData, "the answer, as JSON unless the app encrypts it"] = None
    error: Annotated[Words, "why there is no answer"] = ""
    step: Annotated[MaybeName, "name of the answer's step, which its encryption is bound to"] = ""


@route("POST /v1/signals/{name}", "Send a signal that starts a workflow, or ask one", Way.SIGNAL)
@message(
    0x5B,
    Sort.COMMAND,
    role=Role.PRODUCER,
    reply=Signalled,
    since=MAILBOX,
    scope=By.FEATURE,
    weight=3,
)
class Deliver(NamedTuple):
    """Signal, for a sender that starts the receiver or wants an answer.

    With `start`, the signal goes to the task that has the unique key of `start`. If there is none,
    `start` is submitted in the same entry. If that task has closed the signal or is being
    cancelled, `start` becomes its successor. If it has died without closing the signal, the
    signal is refused.

    With `start` or `unique`, the same name and key count once for all tasks of the unique key,
    until the repeat window after their receiver's end.
    """

    name: SignalName
    key: SignalKey
    value: SignalValue = b""
    task_id: Receiver = None
    start: Start = None
    ask: Annotated[Flag, "true: the sender reads the answer, and so hears of a wrong value"] = False
    queue: HolderQueue = None
    unique: Holder = ""


@message(
    0x5D,
    Sort.COMMAND,
    role=Role.WORKER,
    reply=Signalled,
    since=MAILBOX,
    scope=By.FEATURE,
    weight=4,
)
class DeliverFromRun(NamedTuple):
    """Deliver, for a running task. Its token must be valid, and the key must cover both tasks.

    With `ask`, the sender gets that timer. A final `Answer` ends it: the step then has the
    answer's `outcome`, `value` and `error`, its `task_id` in `child_id`, and its `step` without
    the signal's name in `child_name`.

    From feature level 5 on, `start` may have the term `past_caps` if the sender or one of its
    ancestors has `until_end`.
    """

    sender: Annotated[bytes, Id(), "id of the task that sends the signal"]
    token: Token
    name: SignalName
    key: SignalKey
    value: SignalValue = b""
    task_id: Receiver = None
    start: Start = None
    ask: Annotated[Timer | None, Maybe(Record(Timer)), "the step that gets the answer"] = None
    queue: HolderQueue = None
    unique: Holder = ""


@route("GET /v1/tasks/{task_id}/answer", "Read the answer to a signal", Way.ANSWER)
@message(0x5E, Sort.READ, role=Role.PRODUCER, reply=Answer, scope=By.ANSWER)
class ReadAnswer(NamedTuple):
    """The answer to a signal. With `wait_ms` the reply waits for an outcome. An answer is kept for
    as long as its step, and at least for the repeat window. A viewer's key may not read it."""

    task_id: TaskId
    name: SignalName
    key: SignalKey
    wait_ms: Annotated[Wait, "how long to wait for an outcome"] = 0
    stale: Stale = False
