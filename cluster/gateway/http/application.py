"""The application behind the HTTP port: finds the resource, and makes an answer of every error."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence

import structlog
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Router
from starlette.types import Message, Receive, Scope, Send

from cluster.config.groups import Api
from cluster.gateway.http.admission import Admission
from cluster.gateway.http.body import Bodies
from cluster.gateway.http.problem import Problem, problem_from
from taskq.errors import ErrorCode, TaskqError

log = structlog.get_logger(__name__)

Handler = Callable[[Request], Awaitable[Response]]

# What a page of an allowed site may send and read.
_CORS_HEADERS = "Authorization, Content-Type, Idempotency-Key, Last-Event-ID"
_CORS_EXPOSED = "Location, Link, Retry-After, Taskq-Warning"
_CORS_SECS = 600


class Resource:
    """One path: method -> what answers it. HEAD is GET without the body."""

    def __init__(self, methods: Mapping[str, Handler]) -> None:
        self.methods = dict(methods)
        names = {*methods, "OPTIONS", *(["HEAD"] if "GET" in methods else [])}
        self.allow = ", ".join(sorted(names))

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        method = scope["method"]
        handler = self.methods.get("GET" if method == "HEAD" else method)
        if handler is not None:
            response = await handler(Request(scope, receive))
        elif method == "OPTIONS":
            response = Response(status_code=204, headers={"Allow": self.allow})
        else:
            text = f"this resource supports only {self.allow}"
            raise Problem(405, ErrorCode.INVALID_REQUEST, text, headers={"Allow": self.allow})
        await response(scope, receive, send)


class Application:
    """See the module."""

    def __init__(self, routes: Sequence[BaseRoute], admission: Admission, api: Api) -> None:
        self._router = Router(routes, redirect_slashes=False, default=_nothing)
        self._admission = admission
        self._bodies = Bodies(api.body_size_max)
        self._header_size_max = api.header_size_max

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        started = False
        headers = Request(scope).headers
        origin = headers.get("origin")
        allowed = origin if origin in self._admission.origins else None

        async def answer(message: Message) -> None:
            nonlocal started
            if message["type"] == "http.response.start":
                started = True
                message["headers"] = [*message.get("headers", []), *_always(allowed)]
            await send(message)

        body = None
        try:
            self._check_size(scope)
            self._admission.check(scope["scheme"], headers)
            body = self._bodies.arriving(headers, receive)
            if "access-control-request-method" in headers and scope["method"] == "OPTIONS":
                await _preflight()(scope, receive, answer)
                return
            await self._router(scope, body.receive, answer)
        except ClientDisconnect:
            return
        except asyncio.CancelledError:
            # The port ends what has not been answered when the node stops.
            if started:
                raise
            text = "the node is stopping; retry later or use another node"
            problem = Problem(503, ErrorCode.UNAVAILABLE, text, unknown=scope["method"] != "GET")
            await problem.response()(scope, receive, answer)
        except Exception as error:
            if started:
                raise
            await _problem_of(error).response()(scope, receive, answer)
        finally:
            if body is not None:
                body.release()

    def _check_size(self, scope: Scope) -> None:
        """uvicorn bounds a header that arrives in parts, and not one that is there at once."""
        size = len(scope["raw_path"]) + len(scope["query_string"])
        size += sum(len(name) + len(value) + 4 for name, value in scope["headers"])
        if size > self._header_size_max:
            text = (
                f"the headers are larger than {self._header_size_max} bytes (api.header_size_max)"
            )
            raise Problem(431, ErrorCode.INVALID_REQUEST, text)


async def _nothing(_scope: Scope, _receive: Receive, _send: Send) -> None:
    raise Problem(404, ErrorCode.NOT_FOUND, "there is no such resource")


def _problem_of(error: Exception) -> Problem:
    if isinstance(error, Problem):
        return error
    if isinstance(error, TaskqError):
        return problem_from(error)
    log.error("a request failed unexpectedly", exc_info=error)
    return Problem(500, "INTERNAL", "the request failed; see the node's log for details")


def _always(allowed: str | None) -> list[tuple[bytes, bytes]]:
    """Headers of every answer. `allowed`: the origin of a page that may read it."""
    found = [(b"x-content-type-options", b"nosniff"), (b"vary", b"Origin")]
    if allowed is not None:
        found += [
            (b"access-control-allow-origin", allowed.encode("latin-1")),
            (b"access-control-expose-headers", _CORS_EXPOSED.encode()),
        ]
    return found


def _preflight() -> Response:
    headers = {
        "Access-Control-Allow-Methods": "GET, POST, PUT, DELETE",
        "Access-Control-Allow-Headers": _CORS_HEADERS,
        "Access-Control-Max-Age": str(_CORS_SECS),
    }
    return Response(status_code=204, headers=headers)
