"""Represents errors as HTTP responses in the "problem details" format of RFC 9457.

The `type` of a problem is taskq's error code, such as NOT_FOUND.
"""

import math
from collections.abc import Mapping
from http import HTTPStatus

from starlette.responses import JSONResponse

from taskq.errors import (
    ConnectionFailed,
    ErrorCode,
    OutcomeUnknown,
    RequestRefused,
    TaskqError,
)

PROBLEM_TYPE = "application/problem+json"
JSON_TYPE = "application/json"

# The HTTP status for each error code.
STATUSES = {
    ErrorCode.INVALID_REQUEST: 400,
    ErrorCode.UNSUPPORTED_VERSION: 500,
    ErrorCode.UNKNOWN_MESSAGE: 501,
    ErrorCode.UNAUTHENTICATED: 401,
    ErrorCode.PERMISSION_DENIED: 403,
    ErrorCode.NOT_FOUND: 404,
    ErrorCode.ALREADY_EXISTS: 409,
    ErrorCode.WRONG_STATE: 409,
    ErrorCode.STALE_TOKEN: 409,
    ErrorCode.PAYLOAD_TOO_LARGE: 413,
    ErrorCode.RESULT_TOO_LARGE: 413,
    ErrorCode.QUEUE_FULL: 429,
    ErrorCode.DISK_FULL: 503,
    ErrorCode.TOO_MANY_QUEUES: 409,
    ErrorCode.TOO_MANY_WORKERS: 409,
    ErrorCode.TOO_MANY_CLAIMS: 409,
    ErrorCode.WORKER_STOPPING: 409,
    ErrorCode.TOO_MANY_REQUESTS: 429,
    ErrorCode.TOO_MANY_CONNECTIONS: 503,
    ErrorCode.NO_LEADER: 503,
    ErrorCode.UNAVAILABLE: 503,
    ErrorCode.DEADLINE_EXCEEDED: 503,
}
# The problem of a batch in which some submits have failed. Clients and proxies do not repeat a
# request after this status, which would duplicate the accepted tasks.
BATCH_FAILED = "BATCH_FAILED"
BATCH_FAILED_STATUS = 422
# Responses with these statuses always have a `Retry-After` of at least `RETRY_AFTER_SECS`.
RETRY_STATUSES = (429, 503)
RETRY_AFTER_SECS = 1


class Problem(Exception):
    """Raised by a handler to answer its request with an error.

    - `status`: the HTTP status.
    - `code`: taskq's error code.
    - `detail`: a human-readable explanation.
    - `retry_after`: how many seconds the client should wait before it retries.
    - `unknown`: true if the request may have been carried out despite the error.
    - `headers`: additional headers for the response.
    """

    def __init__(
        self,
        status: int,
        code: str,
        detail: str,
        *,
        retry_after: float = 0.0,
        unknown: bool = False,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(detail)
        self.status = status
        self.code = code
        self.detail = detail
        self.retry_after = retry_after
        self.unknown = unknown
        self.headers = dict(headers or {})

    def document(self) -> dict[str, object]:
        """Returns the JSON body of the response."""
        title = HTTPStatus(self.status).phrase
        document = {"type": self.code, "title": title, "status": self.status, "detail": self.detail}
        return {**document, "unknown": True} if self.unknown else document

    def response(self) -> JSONResponse:
        """Returns the complete HTTP response."""
        headers = dict(self.headers)
        if self.status in RETRY_STATUSES:
            headers["Retry-After"] = str(max(RETRY_AFTER_SECS, math.ceil(self.retry_after)))
        if self.status == 401:
            headers["WWW-Authenticate"] = "Bearer"
        return JSONResponse(self.document(), self.status, headers, PROBLEM_TYPE)


class BadRequest(Problem):
    """Raised for an invalid request.

    `detail` names the invalid field, and says which values are allowed.
    """

    def __init__(self, detail: str) -> None:
        super().__init__(400, ErrorCode.INVALID_REQUEST, detail)


def problem_from(error: TaskqError) -> Problem:
    """Converts an error from the node to a `Problem`."""
    if isinstance(error, RequestRefused):
        code = str(error.code)
        status = 500  # for a code that this version does not know
        if code in set(ErrorCode):
            status = STATUSES.get(ErrorCode(code), 500)
        # TOO_MANY_REQUESTS is the error for a long poll beyond the limit of waiting calls. Close
        # the connection, so that such clients do not also exhaust the limit of connections.
        headers = {"Connection": "close"} if code == ErrorCode.TOO_MANY_REQUESTS else None
        return Problem(status, code, error.message, retry_after=error.retry_after, headers=headers)
    if isinstance(error, OutcomeUnknown):
        text = f"{error}; send the same request again to find out"
        return Problem(503, ErrorCode.UNAVAILABLE, text, unknown=True)
    if isinstance(error, ConnectionFailed):
        return Problem(503, ErrorCode.UNAVAILABLE, str(error))
    return Problem(500, "INTERNAL", str(error))
