"""Defines taskq's exceptions, and the error codes with which a node refuses a request.

    TaskqError
    +-- RequestRefused            the cluster changed nothing; `.code` gives the reason
    |   +-- InvalidRequest        a field is invalid; the message names it
    |   +-- NotFound              the task, queue or worker does not exist, or is no longer kept
    |   +-- StaleToken            the worker's lease on the task has ended
    |   +-- QueueFull             too many tasks wait, or the disk is full; see `.retry_after`
    |   +-- PermissionDenied      the API key is missing or invalid, or lacks this permission
    |   +-- Unavailable           the node has no leader, is overloaded or is stopping
    +-- ConnectionFailed          no node could be reached within the deadline
    +-- OutcomeUnknown            the request may or may not have been carried out
    +-- ProtocolError             the other side does not speak taskq's protocol
    +-- TaskError
        +-- TaskFailed            the task failed permanently; has the worker's error text
        +-- TaskCancelled
        +-- TaskExpired           its time to live ended while it was waiting
        +-- NotAnswered           a workflow will not answer a signal

Inside a node and on the wire, an error is a `Refusal` value. The client converts it to an
exception with `as_exception`.
"""

from enum import StrEnum
from functools import cached_property
from typing import Annotated, NamedTuple

from taskq.fields import Bool, Duration, Text
from taskq.limits import DURATION_MS_MAX, ERROR_SIZE_MAX
from taskq.text.error_text import raised_type


class ErrorCode(StrEnum):
    """The reason why a request was refused. The values are sent on the wire, and never reused."""

    INVALID_REQUEST = "INVALID_REQUEST"
    UNSUPPORTED_VERSION = "UNSUPPORTED_VERSION"
    UNKNOWN_MESSAGE = "UNKNOWN_MESSAGE"
    UNAUTHENTICATED = "UNAUTHENTICATED"
    PERMISSION_DENIED = "PERMISSION_DENIED"
    NOT_FOUND = "NOT_FOUND"
    ALREADY_EXISTS = "ALREADY_EXISTS"
    WRONG_STATE = "WRONG_STATE"
    STALE_TOKEN = "STALE_TOKEN"
    PAYLOAD_TOO_LARGE = "PAYLOAD_TOO_LARGE"
    RESULT_TOO_LARGE = "RESULT_TOO_LARGE"
    QUEUE_FULL = "QUEUE_FULL"
    DISK_FULL = "DISK_FULL"
    TOO_MANY_QUEUES = "TOO_MANY_QUEUES"
    TOO_MANY_WORKERS = "TOO_MANY_WORKERS"
    TOO_MANY_CLAIMS = "TOO_MANY_CLAIMS"
    TOO_MANY_REQUESTS = "TOO_MANY_REQUESTS"
    TOO_MANY_CONNECTIONS = "TOO_MANY_CONNECTIONS"
    WORKER_STOPPING = "WORKER_STOPPING"
    NO_LEADER = "NO_LEADER"
    UNAVAILABLE = "UNAVAILABLE"
    DEADLINE_EXCEEDED = "DEADLINE_EXCEEDED"


# The description of each code in the generated protocol reference.
MEANINGS = {
    ErrorCode.INVALID_REQUEST: "A field is invalid; the message says what it must be.",
    ErrorCode.UNSUPPORTED_VERSION: (
        "The node supports none of the client's protocol versions, or not the payload's format."
    ),
    ErrorCode.UNKNOWN_MESSAGE: "The node knows no request of this type.",
    ErrorCode.UNAUTHENTICATED: "The node requires a key, and Hello had none or a wrong one.",
    ErrorCode.PERMISSION_DENIED: "The key lacks the role, or does not cover this queue.",
    ErrorCode.NOT_FOUND: "No such task, queue or worker, or its record is gone.",
    ErrorCode.ALREADY_EXISTS: "The object already exists, with different settings.",
    ErrorCode.WRONG_STATE: "The task, queue or cluster is not in a state that allows this.",
    ErrorCode.STALE_TOKEN: (
        "The token is no longer valid: the lease ended and the task may have another owner. "
        "Stop working on it."
    ),
    ErrorCode.PAYLOAD_TOO_LARGE: "The payload exceeds `payload_size_max` of the HelloReply.",
    ErrorCode.RESULT_TOO_LARGE: (
        "The result exceeds `result_size_max` of the HelloReply, or a reply does not fit a frame."
    ),
    ErrorCode.QUEUE_FULL: "The limit on the number or size of waiting tasks is reached.",
    ErrorCode.DISK_FULL: "The disk is nearly full, so requests that add data are refused.",
    ErrorCode.TOO_MANY_QUEUES: "The cluster's limit of queues is reached.",
    ErrorCode.TOO_MANY_WORKERS: "The cluster's limit of workers is reached.",
    ErrorCode.TOO_MANY_CLAIMS: (
        "The worker has too many claims whose answers it has not confirmed (raise "
        "`lowest_unanswered`), or already holds as many tasks as fit into one heartbeat."
    ),
    ErrorCode.TOO_MANY_REQUESTS: "Too many requests are waiting on the node.",
    ErrorCode.TOO_MANY_CONNECTIONS: "The node has too many connections; try another node.",
    ErrorCode.WORKER_STOPPING: (
        "An operator has stopped the worker, so it gets no more tasks. Finish the running ones, "
        "deregister, and exit. In the binary protocol it is sent as `TOO_MANY_CLAIMS` with a "
        "message that begins with `WORKER_STOPPING:`."
    ),
    ErrorCode.NO_LEADER: "No leader was known before the deadline.",
    ErrorCode.UNAVAILABLE: "The node is temporarily unavailable, for example while it stops.",
    ErrorCode.DEADLINE_EXCEEDED: "The deadline of the request passed before it was carried out.",
}

# A request that was refused with one of these codes had no effect, and can be retried later.
RETRYABLE = frozenset(
    {
        ErrorCode.QUEUE_FULL,
        ErrorCode.DISK_FULL,
        ErrorCode.TOO_MANY_REQUESTS,
        ErrorCode.TOO_MANY_CONNECTIONS,
        ErrorCode.NO_LEADER,
        ErrorCode.UNAVAILABLE,
    }
)


class Refusal(NamedTuple):
    """An error reply. It says why a request was refused, and when to retry."""

    code: Annotated[str, Text(40, 1), "an error code; a later version may add codes"]
    message: Annotated[str, Text(ERROR_SIZE_MAX), "human-readable text; its wording may change"]
    retry_after_ms: Annotated[int, Duration(0, DURATION_MS_MAX), "when to retry; 0: no hint"] = 0
    unknown: Annotated[bool, Bool(), "true: the request may have taken effect anyway"] = False


def refuse(code: ErrorCode, message: str, retry_after_ms: int = 0) -> Refusal:
    """Returns a `Refusal` whose code is a plain string, as the wire format requires."""
    return Refusal(code.value, message, retry_after_ms)


# The refusal that a stopped worker gets when it asks for more tasks. Clients find the code
# WORKER_STOPPING at the start of the message, so the wording must not change.
_STOPPING_PREFIX = f"{ErrorCode.WORKER_STOPPING}: "
STOPPING = refuse(
    ErrorCode.TOO_MANY_CLAIMS,
    f"{_STOPPING_PREFIX}an operator has stopped this worker, so it gets no more tasks",
    retry_after_ms=10_000,
)


class TaskqError(Exception):
    """The base class of taskq's exceptions."""


class RequestRefused(TaskqError):
    """The cluster refused a request.

    - `code`: the value of an `ErrorCode`. A newer node may send a code that this version lacks.
    - `message`: a human-readable explanation.
    - `retry_after`: the suggested number of seconds before a retry, or 0 if there is no suggestion.
    """

    def __init__(self, code: str, message: str, retry_after: float = 0.0) -> None:
        super().__init__(f"{message} [{code}]")
        self.code = code
        self.message = message
        self.retry_after = retry_after

    def __reduce__(self) -> tuple[type, tuple[str, str, float]]:
        return type(self), (self.code, self.message, self.retry_after)


class InvalidRequest(RequestRefused):
    """A field of the request is invalid; the message names it."""


class NotFound(RequestRefused):
    """The task, queue or worker does not exist, or its record is no longer kept."""


class StaleToken(RequestRefused):
    """The worker's lease on the task has ended, so its token is invalid. Nothing was changed."""


class QueueFull(RequestRefused):
    """The limit on waiting tasks or bytes is reached. Retry after `retry_after` seconds."""


class PermissionDenied(RequestRefused):
    """The API key is missing or invalid, or lacks this permission."""


class Unavailable(RequestRefused):
    """The cluster is temporarily unavailable."""


class ConnectionFailed(TaskqError):
    """No node could be reached within the deadline."""


class OutcomeUnknown(TaskqError):
    """The request may or may not have been carried out.

    The deadline passed, or the connection broke, before its result was known.
    """


class ProtocolError(TaskqError):
    """The data is not valid in taskq's protocol."""


class TaskError(TaskqError):
    """The base class of errors that are raised in place of a task's result or answer.

    - `task_id`: the id of the task, as a string.
    - `message`: a human-readable explanation.
    """

    def __init__(self, task_id: str, message: str) -> None:
        super().__init__(message)
        self.task_id = task_id
        self.message = message

    def __reduce__(self) -> tuple[type, tuple[str, str]]:
        return type(self), (self.task_id, self.message)


class TaskFailed(TaskError):
    """The task has failed permanently. The message is the last error that its worker reported.

    - `type`: the class name of the task's exception, such as "KeyError". If a workflow or a graph
      has failed because of a step or a child, it is the name of that original exception. It is ""
      if the failure was no exception, for example if the task's worker was lost.
    """

    # The message determines the type, so it also survives pickling by any version.
    @cached_property
    def type(self) -> str:
        return raised_type(self.message)


class TaskCancelled(TaskError):
    """The task was cancelled."""


class TaskExpired(TaskError):
    """The task's time to live (TTL) ended while it waited for a worker or for a retry."""


class NotAnswered(TaskError):
    """A workflow will not answer a signal.

    The workflow has ended, has moved on to the next signal, or has rejected the signal's value.
    """


_EXCEPTION_BY_CODE: dict[str, type[RequestRefused]] = {
    ErrorCode.INVALID_REQUEST.value: InvalidRequest,
    ErrorCode.PAYLOAD_TOO_LARGE.value: InvalidRequest,
    ErrorCode.RESULT_TOO_LARGE.value: InvalidRequest,
    ErrorCode.UNSUPPORTED_VERSION.value: InvalidRequest,
    ErrorCode.UNKNOWN_MESSAGE.value: InvalidRequest,
    ErrorCode.NOT_FOUND.value: NotFound,
    ErrorCode.STALE_TOKEN.value: StaleToken,
    ErrorCode.QUEUE_FULL.value: QueueFull,
    ErrorCode.DISK_FULL.value: QueueFull,
    ErrorCode.UNAUTHENTICATED.value: PermissionDenied,
    ErrorCode.PERMISSION_DENIED.value: PermissionDenied,
    ErrorCode.TOO_MANY_REQUESTS.value: Unavailable,
    ErrorCode.TOO_MANY_CONNECTIONS.value: Unavailable,
    ErrorCode.NO_LEADER.value: Unavailable,
    ErrorCode.UNAVAILABLE.value: Unavailable,
    ErrorCode.DEADLINE_EXCEEDED.value: Unavailable,
}


def as_exception(refusal: Refusal) -> TaskqError:
    """Returns the exception for a refusal. Codes without their own class give `RequestRefused`."""
    if refusal.unknown:
        return OutcomeUnknown(refusal.message)
    if refusal.code == STOPPING.code and refusal.message.startswith(_STOPPING_PREFIX):
        text = refusal.message.removeprefix(_STOPPING_PREFIX)
        return RequestRefused(ErrorCode.WORKER_STOPPING.value, text)
    exception_class = _EXCEPTION_BY_CODE.get(refusal.code, RequestRefused)
    return exception_class(refusal.code, refusal.message, refusal.retry_after_ms / 1000)
