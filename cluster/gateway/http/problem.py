"""Errors as RFC 9457 has them, with the code words of the wire as types."""

from __future__ import annotations

import math
from collections.abc import Mapping
from http import HTTPStatus
from typing import Any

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

# Code word -> status.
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
# These tell when to come again, also if the node gave no hint. Seconds.
RETRY_STATUSES = (429, 503)
RETRY_AFTER_SECS = 1


class Problem(Exception):
    """A request that is answered with an error. `headers` are added to the answer."""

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

    def document(self) -> dict[str, Any]:
        """The body of the answer. `unknown` says that the request may have been carried out."""
        title = HTTPStatus(self.status).phrase
        document = {"type": self.code, "title": title, "status": self.status, "detail": self.detail}
        return {**document, "unknown": True} if self.unknown else document

    def response(self) -> JSONResponse:
        """The answer."""
        headers = dict(self.headers)
        if self.status in RETRY_STATUSES:
            headers["Retry-After"] = str(max(RETRY_AFTER_SECS, math.ceil(self.retry_after)))
        if self.status == 401:
            headers["WWW-Authenticate"] = "Bearer"
        return JSONResponse(self.document(), self.status, headers, PROBLEM_TYPE)


class BadRequest(Problem):
    """A request that is invalid. `detail` names the field, and says what is allowed."""

    def __init__(self, detail: str) -> None:
        super().__init__(400, ErrorCode.INVALID_REQUEST, detail)


def problem_from(error: TaskqError) -> Problem:
    """The HTTP answer for an error of the node."""
    if isinstance(error, RequestRefused):
        code = str(error.code)
        status = STATUSES.get(ErrorCode(code), 500) if code in set(ErrorCode) else 500
        # Waiting calls beyond their bound must not keep connections instead.
        headers = {"Connection": "close"} if code == ErrorCode.TOO_MANY_REQUESTS else None
        return Problem(status, code, error.message, retry_after=error.retry_after, headers=headers)
    if isinstance(error, OutcomeUnknown):
        text = f"{error}; send the same request again to find out"
        return Problem(503, ErrorCode.UNAVAILABLE, text, unknown=True)
    if isinstance(error, ConnectionFailed):
        return Problem(503, ErrorCode.UNAVAILABLE, str(error))
    return Problem(500, "INTERNAL", str(error))
