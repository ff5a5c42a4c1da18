"""Defines the messages for signals that start their receiver, or that expect an answer.

A workflow *closes* a signal name to stop receiving such signals.

`@message` registers a request under its wire code, and `@route` adds a REST endpoint
(`taskq/registry.py`). The string in an annotation describes the field in the generated references.
"""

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

# The maximum number of workflows that can send the same signal and wait for its answer.
ASKER_COUNT_MAX: Final = 16
# The outcome of a signal whose receiver is dead (has failed permanently). The receiver may still
# answer if it is redriven (run again).
RECEIVER_DEAD: Final = "dead"

SignalKey = Annotated[
    str, Text(NAME_SIZE_MAX, 1), "identifies the signal, so duplicates are ignored"
]
Receiver = Annotated[MaybeId, "id of the task that gets the signal; nil with a unique key"]
HolderQueue = Annotated[str | None, Maybe(NAME), "the queue of `unique`"]
Holder = Annotated[
    str, Text(UNIQUE_SIZE_MAX), "the receiver's unique key, for a signal without `start`"
]
Start = Annotated[
    NewTask | None, Maybe(Record(NewTask)), "the task to submit if no task has its unique key"
]


class Answer(NamedTuple):
    """The answer to a signal, or the reason why there is none."""

    task_id: Annotated[TaskId, "id of the task that has the signal"]
    outcome: Annotated[
        Word, "ok: answered; failed: no answer will come; dead: needs a redrive; empty: pending"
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
    """Sends a signal, and optionally starts its receiver or requests an answer.

    With `start`, the signal goes to the task that holds the unique key of `start`. If no task holds
    the key, `start` is submitted atomically with the signal. If the holder has closed the signal or
    is being cancelled, `start` receives the signal and runs after the holder. If the holder died
    without closing the signal, the signal is refused.

    With `start` or `unique`, duplicates are detected across all tasks of the unique key. A
    duplicate has the same `name` and `key`. It is recognized until one repeat window after the
    receiver has ended.
    """

    name: SignalName
    key: SignalKey
    value: SignalValue = b""
    task_id: Receiver = None
    start: Start = None
    ask: Annotated[
        Flag, "true: the sender reads the answer, which also reports an invalid value"
    ] = False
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
    """Sends a signal from a running task, with the same rules as Deliver.

    The sender's lease token must be valid, and the API key must have access to both tasks.

    To request an answer, pass a timer as `ask`. The timer is stored as a step of the sender. A
    final `Answer` ends that step, which gets the answer's `outcome`, `value` and `error`. In
    addition, `Answer.task_id` is stored as `Step.child_id`. `Answer.step`, without the signal's
    name, is stored as `Step.child_name`.

    `start` may use `past_caps` to exceed the caps on waiting tasks. This requires that the sender
    or one of its ancestors has the option `until_end`.
    """

    sender: Annotated[bytes, Id(), "id of the task that sends the signal"]
    token: Token
    name: SignalName
    key: SignalKey
    value: SignalValue = b""
    task_id: Receiver = None
    start: Start = None
    ask: Annotated[
        Timer | None, Maybe(Record(Timer)), "the timer step that receives the answer"
    ] = None
    queue: HolderQueue = None
    unique: Holder = ""


@route("GET /v1/tasks/{task_id}/answer", "Read the answer to a signal", Way.ANSWER)
@message(0x5E, Sort.READ, role=Role.PRODUCER, reply=Answer, scope=By.ANSWER)
class ReadAnswer(NamedTuple):
    """Returns the answer to a signal, waiting up to `wait_ms` for an outcome.

    An answer is kept for as long as the receiver keeps its step, and at least for the repeat
    window. An API key with the role viewer may not read answers.
    """

    task_id: TaskId
    name: SignalName
    key: SignalKey
    wait_ms: Annotated[Wait, "how long to wait for an outcome"] = 0
    stale: Stale = False
