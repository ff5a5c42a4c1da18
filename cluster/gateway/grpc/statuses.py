"""Converts taskq's errors to gRPC statuses.

Every error from the gateway carries taskq's error code in its trailing metadata. An error without
that code comes from the gRPC library, for example after a broken connection. In that case, the
client cannot know whether the call was carried out.
"""

from collections.abc import Awaitable
from typing import Any

import grpc
from grpc import StatusCode

from taskq.errors import ConnectionFailed, ErrorCode, RequestRefused, TaskqError, Unavailable

# The object that grpcio passes to the handler of a call.
type CallContext = grpc.aio.ServicerContext[Any, Any]

CODE_KEY = "taskq-error"
RETRY_KEY = "retry-after-ms"
UNKNOWN_OUTCOME = "OUTCOME_UNKNOWN"
# The longest error message, in bytes. Clients accept 8 KiB of metadata, which includes the message.
# Percent-encoding can triple the message's size.
TEXT_SIZE_MAX = 2048
# The retry delay that is suggested to a client when the gateway ends its call.
RETRY_SECS = 0.5

# Clients retry UNAVAILABLE automatically. It is therefore used only for calls that were certainly
# not carried out.
STATUSES: dict[str, StatusCode] = {
    ErrorCode.INVALID_REQUEST: StatusCode.INVALID_ARGUMENT,
    ErrorCode.UNSUPPORTED_VERSION: StatusCode.INTERNAL,
    ErrorCode.UNKNOWN_MESSAGE: StatusCode.UNIMPLEMENTED,
    ErrorCode.UNAUTHENTICATED: StatusCode.UNAUTHENTICATED,
    ErrorCode.PERMISSION_DENIED: StatusCode.PERMISSION_DENIED,
    ErrorCode.NOT_FOUND: StatusCode.NOT_FOUND,
    ErrorCode.ALREADY_EXISTS: StatusCode.ALREADY_EXISTS,
    ErrorCode.WRONG_STATE: StatusCode.FAILED_PRECONDITION,
    ErrorCode.STALE_TOKEN: StatusCode.FAILED_PRECONDITION,
    ErrorCode.WORKER_STOPPING: StatusCode.FAILED_PRECONDITION,
    ErrorCode.PAYLOAD_TOO_LARGE: StatusCode.INVALID_ARGUMENT,
    ErrorCode.RESULT_TOO_LARGE: StatusCode.INVALID_ARGUMENT,
    ErrorCode.QUEUE_FULL: StatusCode.RESOURCE_EXHAUSTED,
    ErrorCode.DISK_FULL: StatusCode.RESOURCE_EXHAUSTED,
    ErrorCode.TOO_MANY_QUEUES: StatusCode.RESOURCE_EXHAUSTED,
    ErrorCode.TOO_MANY_WORKERS: StatusCode.RESOURCE_EXHAUSTED,
    ErrorCode.TOO_MANY_CLAIMS: StatusCode.RESOURCE_EXHAUSTED,
    ErrorCode.TOO_MANY_REQUESTS: StatusCode.RESOURCE_EXHAUSTED,
    ErrorCode.TOO_MANY_CONNECTIONS: StatusCode.UNAVAILABLE,
    ErrorCode.NO_LEADER: StatusCode.UNAVAILABLE,
    ErrorCode.UNAVAILABLE: StatusCode.UNAVAILABLE,
    ErrorCode.DEADLINE_EXCEEDED: StatusCode.DEADLINE_EXCEEDED,
}


def node_stopping_error() -> Unavailable:
    """Returns the error for a call that was not carried out because the node is stopping."""
    return Unavailable(ErrorCode.UNAVAILABLE, "the node is stopping", RETRY_SECS)


def status_of(error: TaskqError) -> tuple[StatusCode, str, tuple[tuple[str, str], ...]]:
    """Returns the gRPC status, the message and the trailing metadata for an error."""
    if isinstance(error, RequestRefused):
        # A newer node may send an unknown code. It still means that the request was refused.
        status = STATUSES.get(str(error.code), StatusCode.FAILED_PRECONDITION)
        text = error.message
        metadata = [(CODE_KEY, str(error.code))]
        if error.retry_after:
            metadata.append((RETRY_KEY, str(round(error.retry_after * 1000))))
    elif isinstance(error, ConnectionFailed):
        status = StatusCode.UNAVAILABLE
        text = str(error)
        metadata = [(CODE_KEY, ErrorCode.UNAVAILABLE.value)]
    else:
        status = StatusCode.UNKNOWN
        text = str(error)
        metadata = [(CODE_KEY, UNKNOWN_OUTCOME)]
    return status, _shortened(text), tuple(metadata)


async def served[Value](context: CallContext, work: Awaitable[Value]) -> Value:
    """Awaits `work` and returns its result, or aborts the call if it raises TaskqError."""
    try:
        return await work
    except TaskqError as error:
        status = status_of(error)
        # The traceback is part of a reference cycle, and its frames refer to the request. Drop the
        # traceback, so that the request is freed without waiting for a garbage collection.
        error.__traceback__ = None
        error.__context__ = None
    await context.abort(*status)
    raise AssertionError("abort raises")


def _shortened(text: str) -> str:
    """Shortens an overlong error message by removing its middle.

    The beginning names the invalid field, and the end often says what to do.
    """
    data = text.encode("utf-8", "replace")
    if len(data) > TEXT_SIZE_MAX:
        half = TEXT_SIZE_MAX // 2
        data = data[:half] + b" ... " + data[-half:]
    return data.decode("utf-8", "ignore")
