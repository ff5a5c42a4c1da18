"""How a refusal looks in gRPC: a status, and the wire's code word in the trailing metadata."""

from __future__ import annotations

from typing import NoReturn

from grpc import StatusCode

from cluster.gateway.grpc.caller import Context
from taskq.errors import ConnectionFailed, ErrorCode, OutcomeUnknown, RequestRefused, TaskqError

CODE_KEY = "taskq-error"
RETRY_KEY = "retry-after-ms"
UNKNOWN_OUTCOME = "OUTCOME_UNKNOWN"

# Clients repeat UNAVAILABLE by themselves. It stands only for what was certainly not carried out.
STATUSES = {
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


async def abort(context: Context, error: TaskqError) -> NoReturn:
    """Ends the call with what went wrong."""
    metadata: list[tuple[str, str]] = []
    if isinstance(error, RequestRefused):
        status, text = STATUSES.get(ErrorCode(error.code), StatusCode.UNKNOWN), error.message
        metadata = [(CODE_KEY, str(error.code))]
        if error.retry_after:
            metadata.append((RETRY_KEY, str(round(error.retry_after * 1000))))
    elif isinstance(error, ConnectionFailed):
        status, text = StatusCode.UNAVAILABLE, str(error)
    elif isinstance(error, OutcomeUnknown):
        status, text = StatusCode.UNKNOWN, str(error)
        metadata = [(CODE_KEY, UNKNOWN_OUTCOME)]
    else:
        status, text = StatusCode.INTERNAL, str(error)
    await context.abort(status, text, tuple(metadata))
    raise AssertionError("abort raises")
