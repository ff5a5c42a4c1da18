"""Signals that start their receiver or wait for its answer, and the status of such an answer."""

from __future__ import annotations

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

# The type of a problem. On the wire it is an outcome, and no refusal.
NOT_ANSWERED = "NOT_ANSWERED"


class NewSignal(NamedTuple):
    """A signal to the task `task_id`, or to the one that has the unique key of `start`. If no task
    of that key takes the signal, `start` is submitted with it. The same name and key count once."""

    name: SignalName
    key: Annotated[
        str, Text(NAME_SIZE_MAX), "tells a repeat from a further signal; empty: a new key"
    ] = ""
    value: SignalValue = b""
    task_id: Receiver = None
    start: Start = None
    wait_ms: Annotated[
        int | None,
        Maybe(Duration(0, WAIT_MS_MAX)),
        "how long to wait for the workflow's answer; nil: none is wanted",
    ] = None


def status_of(answer: Answer, signal: str) -> int:
    """202 if there is no answer yet. Raises Problem if none can come now."""
    if answer.outcome == RECEIVER_DEAD:
        text = f"task {UUID(bytes=answer.task_id)} has the signal {signal!r}, but {answer.error}"
        raise Problem(409, ErrorCode.WRONG_STATE, text, unknown=True)
    if answer.outcome and answer.outcome != StepOutcome.OK:
        raise Problem(409, NOT_ANSWERED, str(not_answered(answer.task_id, signal, answer.error)))
    return 200 if answer.outcome else 202


def location_of(request: Request, question: ReadAnswer) -> str:
    """Where the answer can be read."""
    query = urlencode({"name": question.name, "key": question.key})
    return f"{prefix_of(request)}/v1/tasks/{UUID(bytes=question.task_id)}/answer?{query}"
