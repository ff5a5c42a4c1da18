"""How an error looks in gRPC: a status, and the protocol's error code in the trailing metadata.

Every error of the gateway has a code. The client's library uses the same statuses for its own
errors, such as a broken connection, and those say nothing about whether the call was carried out.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any, TypeAlias, TypeVar

import grpc
from grpc import StatusCode

from taskq.errors import ConnectionFailed, ErrorCode, RequestRefused, TaskqError, Unavailable

# What gRPC tells a handler about its call.
CallContext: TypeAlias = "grpc.aio.ServicerContext[Any, Any]"
Value = TypeVar("Value")

CODE_KEY = "taskq-error"
RETRY_KEY = "retry-after-ms"
UNKNOWN_OUTCOME = "OUTCOME_UNKNOWN"
# Clients accept 8 KiB of metadata. The text is part of it, and each byte may take three there.
TEXT_SIZE_MAX = 2048
# When a client whose call the gateway has ended should try again.
RETRY_SECS = 0.5

# Clients repeat UNAVAILABLE by themselves. It stands only for what was certainly not carried out.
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


def node_stops() -> Unavailable:
    """The error of a call that was not carried out because the node is stopping."""
    return Unavailable(ErrorCode.UNAVAILABLE, "the node is stopping", RETRY_SECS)


def status_of(error: TaskqError) -> tuple[StatusCode, str, tuple[tuple[str, str], ...]]:
    """The status, text and trailing metadata of an error."""
    if isinstance(error, RequestRefused):
        # Whatever a newer node's code means, the request was not carried out.
        status = STATUSES.get(str(error.code), StatusCode.FAILED_PRECONDITION)
        text, metadata = error.message, [(CODE_KEY, str(error.code))]
        if error.retry_after:
            metadata.append((RETRY_KEY, str(round(error.retry_after * 1000))))
    elif isinstance(error, ConnectionFailed):
        status, text = StatusCode.UNAVAILABLE, str(error)
        metadata = [(CODE_KEY, ErrorCode.UNAVAILABLE.value)]
    else:
        status, text, metadata = StatusCode.UNKNOWN, str(error), [(CODE_KEY, UNKNOWN_OUTCOME)]
    return status, _shortened(text), tuple(metadata)


async def served(context: CallContext, work: Awaitable[Value]) -> Value:
    """The result of the work for a call. If that raises TaskqError, the call ends with it."""
    try:
        return await work
    except TaskqError as error:
        status = status_of(error)
        # Its frames hold the message, and a cycle through them would keep that until a collection.
        error.__traceback__ = error.__context__ = None
    await context.abort(*status)
    raise AssertionError("abort raises")


def _shortened(text: str) -> str:
    """Keeps both ends: the first names the field, and the last often says what to do."""
    data = text.encode("utf-8", "replace")
    if len(data) > TEXT_SIZE_MAX:
        half = TEXT_SIZE_MAX // 2
        data = data[:half] + b" ... " + data[-half:]
    return data.decode("utf-8", "ignore")
