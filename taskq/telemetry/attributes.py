"""Defines the attribute names of spans and metrics, and formats their values.

The names follow OpenTelemetry's semantic conventions for messaging. Long values are truncated.
"""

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

# The maximum length of an attribute value, in characters.
TEXT_LENGTH_MAX = 250
# The maximum length of a traceback. Its end is kept, because that shows where the error occurred.
TRACEBACK_LENGTH_MAX = 4_000
# The conventional `error.type` for an error whose type is unknown.
OTHER_ERROR = "_OTHER"

# Matches the exception type at the start of a task's error text, as in "ValueError: bad input".
# `taskq/functions/failure.py` writes these texts.
_TYPE = re.compile(r"([^\W\d][\w.<>]*)(?=:|\n|$| \()")


def operation(name: str, queue: str | None) -> dict[str, str]:
    """Returns the attributes that an operation's spans and metrics share.

    `queue` is None if the operation involves several queues.
    """
    attributes = {SYSTEM: "taskq", OPERATION_NAME: name, OPERATION_TYPE: name}
    if queue is not None:
        attributes[DESTINATION] = cut(queue)
    return attributes


def span_name(name: str, queue: str | None) -> str:
    """Returns the name of an operation's span, such as "send emails"."""
    return name if queue is None else f"{name} {cut(queue)}"


def only(queues: Iterable[str]) -> str | None:
    """Returns the only distinct name in `queues`, or None if there is not exactly one."""
    distinct = set(queues)
    return distinct.pop() if len(distinct) == 1 else None


def message_id(task_id: bytes) -> str:
    """Formats a task id as a UUID string, as the command line does."""
    return str(UUID(bytes=task_id))


def cut(text: str, length_max: int = TEXT_LENGTH_MAX) -> str:
    """Truncates a string to `length_max` characters, keeping its beginning."""
    if len(text) <= length_max:
        return text
    kept_length = length_max - len("...")
    return text[:kept_length] + "..."


def cut_front(text: str, length_max: int) -> str:
    """Truncates a string to `length_max` characters, keeping its end."""
    if len(text) <= length_max:
        return text
    kept_length = length_max - len("...")
    return "..." + text[-kept_length:]


def type_of(error: BaseException) -> str:
    """Returns the `error.type`: the code of a refused request, or else the class name."""
    if isinstance(error, RequestRefused):
        return cut(str(error.code))
    kind = type(error)
    name = kind.__qualname__
    return cut(name if kind.__module__ == "builtins" else f"{kind.__module__}.{name}")


def type_in(error_text: str) -> str:
    """Extracts the `error.type` from the error text of a failed task."""
    match = _TYPE.match(error_text)
    return OTHER_ERROR if match is None else cut(match[1])
