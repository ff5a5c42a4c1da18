"""Defines the REST request that sends a signal, and the HTTP status of a signal's answer.

The request can start the workflow if it is not running, and can wait for the workflow to answer.
`routes.py` contains the handlers.

A request can contain two unrelated keys:

- `key` identifies the signal, so that a repeat is not delivered twice.
- The *unique key* identifies the workflow's task. It is the option `unique` in the field `start`.
"""

from typing import Annotated, NamedTuple
from urllib.parse import urlencode
from uuid import UUID

from starlette.requests import Request

from cluster.gateway.http.caller import prefix_of
from cluster.gateway.http.problem import Problem
from taskq.client.features.talking import not_answered
from taskq.errors import ErrorCode
from taskq.fields import Duration, Maybe, Text
from taskq.limits import WAIT_MS_MAX
from taskq.messages.mailbox import RECEIVER_DEAD, Answer, ReadAnswer, Receiver, Start
from taskq.messages.steps import NAME_SIZE_MAX, SignalName, SignalValue, StepOutcome

# The error type for a signal that will never be answered. It is not an `ErrorCode`, because the
# node reports this case as an ordinary reply.
NOT_ANSWERED = "NOT_ANSWERED"


class NewSignal(NamedTuple):
    """Sends a signal to the task `task_id`, or to the task that has the unique key of `start`.

    If no task with that unique key accepts the signal, `start` is submitted and receives it.
    Signals with the same name and key are delivered only once.
    """

    name: SignalName
    key: Annotated[
        str, Text(NAME_SIZE_MAX), "identifies repeats of this signal; generated if empty"
    ] = ""
    value: SignalValue = b""
    task_id: Receiver = None
    start: Start = None
    wait_ms: Annotated[
        int | None,
        Maybe(Duration(0, WAIT_MS_MAX)),
        "how long to wait for the workflow's answer; nil if no answer is wanted",
    ] = None


def status_of(answer: Answer, signal: str) -> int:
    """Returns 200 if the workflow has answered the signal, or 202 if the answer is pending.

    `answer.outcome` is empty while the answer is pending. Raises Problem if the workflow is dead
    (has failed for good), or has ended or moved on without answering.
    """
    if answer.outcome == RECEIVER_DEAD:
        text = f"task {UUID(bytes=answer.task_id)} has the signal {signal!r}, but {answer.error}"
        # The outcome is unknown, because a dead workflow can be retried and may then still answer.
        raise Problem(409, ErrorCode.WRONG_STATE, text, unknown=True)
    if not answer.outcome:
        return 202
    if answer.outcome != StepOutcome.OK:
        raise Problem(409, NOT_ANSWERED, str(not_answered(answer.task_id, signal, answer.error)))
    return 200


def location_of(request: Request, command: ReadAnswer) -> str:
    """Returns the URL at which the client can poll for the answer."""
    query = urlencode({"name": command.name, "key": command.key})
    return f"{prefix_of(request)}/v1/tasks/{UUID(bytes=command.task_id)}/answer?{query}"
