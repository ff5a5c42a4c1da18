"""The names and values of attributes, after OpenTelemetry's conventions for messaging. Long texts
are cut here."""

from __future__ import annotations

import re
from collections.abc import Iterable
from uuid import UUID

from taskq.errors import RequestRefused

SYSTEM = "messaging.system"
DESTINATION = "messaging.destination.name"
OPERATION_NAME = "messaging.operation.name"
OPERATION_TYPE = "messaging.operation.type"
MESSAGE_ID = "messaging.message.id"
MESSAGE_COUNT = "messaging.batch.message_count"
CLIENT_ID = "messaging.client.id"
ERROR_TYPE = "error.type"
TASK_NAME = "messaging.taskq.task.name"
TASK_ATTEMPT = "messaging.taskq.task.attempt"
TASK_STATE = "messaging.taskq.task.state"
STEP_NAME = "messaging.taskq.step.name"
WAITS_FOR = "messaging.taskq.workflow.waits_for"
REFUSED_COUNT = "messaging.taskq.batch.refused_count"

# Characters that a value may have.
TEXT_LENGTH_MAX = 250
# Of a traceback: the end of it says where.
TRACEBACK_LENGTH_MAX = 4_000
# What OpenTelemetry's conventions have for an error without a type.
OTHER_ERROR = "_OTHER"

# The type at the beginning of an error text, before its message: see
# `taskq/functions/failure.py`.
_TYPE = re.compile(r"([^\W\d][\w.<>]*)(?=:|\n|$| \()")


def operation(name: str, queue: str | None) -> dict[str, str]:
    """What spans and metrics of an operation have. `queue`: None for several."""
    found = {SYSTEM: "taskq", OPERATION_NAME: name, OPERATION_TYPE: name}
    if queue is not None:
        found[DESTINATION] = cut(queue)
    return found


def span_name(name: str, queue: str | None) -> str:
    """The name of an operation's span."""
    return name if queue is None else f"{name} {cut(queue)}"


def only(queues: Iterable[str]) -> str | None:
    """The queue if there is only one."""
    found = set(queues)
    return found.pop() if len(found) == 1 else None


def message_id(task_id: bytes) -> str:
    """A task's id as the command line shows it."""
    return str(UUID(bytes=task_id))


def cut(text: str, length_max: int = TEXT_LENGTH_MAX) -> str:
    """The beginning of a text."""
    return text if len(text) <= length_max else text[: length_max - 3] + "..."


def cut_front(text: str, length_max: int) -> str:
    """The end of a text."""
    return text if len(text) <= length_max else "..." + text[3 - length_max :]


def type_of(error: BaseException) -> str:
    """`error.type` of an exception: the code of a refusal, else the name of the class."""
    if isinstance(error, RequestRefused):
        return cut(str(error.code))
    kind = type(error)
    name = kind.__qualname__
    return cut(name if kind.__module__ == "builtins" else f"{kind.__module__}.{name}")


def type_in(error_text: str) -> str:
    """`error.type` of a failed run, from its error text."""
    found = _TYPE.match(error_text)
    return OTHER_ERROR if found is None else cut(found[1])
