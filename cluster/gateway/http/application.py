"""The ASGI application of the gateway's HTTP port.

It checks each request, routes it to a handler, and turns any error into an error response.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from urllib.parse import quote, unquote

import structlog
from starlette.datastructures import Headers
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Router
from starlette.types import Message, Receive, Scope, Send

from cluster.config.groups import Api
from cluster.exposure import PROTECTED_TEXT, is_loopback
from cluster.gateway.http.admission import OriginCheck, cors_headers, preflight
from cluster.gateway.http.body import SCOPE_NAME, Bodies, Body, ResponseSender
from cluster.gateway.http.caller import HOST_NAME, Proxies
from cluster.gateway.http.control import STATE_NAME, ConnectionControl
from cluster.gateway.http.problem import BadRequest, Problem, problem_from
from cluster.gateway.upstream.keys import KeyCheck
from taskq.errors import ErrorCode, TaskqError

log = structlog.get_logger(__name__)

Handler = Callable[[Request], Awaitable[Response]]

_NO_SNIFFING = (b"x-content-type-options", b"nosniff")


class Resource:
    """Serves one path, with a handler for each HTTP method.

    HEAD uses the handler for GET. OPTIONS is answered automatically.
    """

    def __init__(self, methods: Mapping[str, Handler]) -> None:
        self.methods = dict(methods)
        names = {*methods, "OPTIONS"}
        if "GET" in methods:
            names.add("HEAD")
        self.allow = ", ".join(sorted(names))

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        method = scope["method"]
        handler = self.methods.get("GET" if method == "HEAD" else method)
        if handler is not None:
            scope["path_params"] = {
                name: unquote(value) for name, value in scope.get("path_params", {}).items()
            }
            response = await handler(Request(scope, receive))
        elif method == "OPTIONS":
            response = Response(status_code=204, headers={"Allow": self.allow})
        else:
            text = f"this resource supports only {self.allow}"
            raise Problem(405, ErrorCode.INVALID_REQUEST, text, headers={"Allow": self.allow})
        await response(scope, receive, send)


class Application:
    """Checks the peer, size, proxy headers and origin of each request, and then routes it.

    If the port `is_protected`, it serves only peers with a loopback address.
    """

    def __init__(
        self,
        routes: Sequence[BaseRoute],
        origins: OriginCheck,
        api: Api,
        keys: KeyCheck,
        *,
        is_protected: bool = False,
    ) -> None:
        self._is_protected = is_protected
        self._router = Router(routes, redirect_slashes=False, default=_not_found)
        self._origins = origins
        self._proxies = Proxies(api.trusted_proxies)
        self._bodies = Bodies(api.body_size_max, keys)
        self._header_size_max = api.header_size_max
        self._timeout_secs = api.request_timeout_secs

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        has_response_started = False
        headers = Request(scope).headers
        origin = headers.get("origin")
        allowed_origin = origin if origin in self._origins.allowed else None
        connection: ConnectionControl = (
            scope.get("state", {}).get(STATE_NAME) or ConnectionControl()
        )
        sender = ResponseSender(send, connection, self._timeout_secs)
        body = Body(self._bodies, headers, receive, connection, sender)
        scope[SCOPE_NAME] = body

        async def send_response(message: Message) -> None:
            nonlocal has_response_started
            if message["type"] == "http.response.start":
                has_response_started = True
                body.release()  # frees the memory that is reserved for the request's body
                common_headers = [_NO_SNIFFING, *cors_headers(allowed_origin)]
                message["headers"] = [*message.get("headers", []), *common_headers]
            await sender.send(message)

        try:
            await self._serve(scope, headers, body, send_response)
        except ClientDisconnect:
            return
        except asyncio.CancelledError:
            # When the node stops, the port cancels the requests that are still in progress.
            if has_response_started:
                connection.cut_off()
                return
            text = "the node is stopping; retry later or use another node"
            may_have_taken_effect = scope["method"] != "GET"
            problem = Problem(503, ErrorCode.UNAVAILABLE, text, unknown=may_have_taken_effect)
            await problem.response()(scope, receive, send_response)
            return
        except Exception as error:
            if has_response_started:
                raise
            refusal = _problem_of(error).response()
        else:
            return
        finally:
            body.release()
            sender.release()
        # Only the `except Exception` branch continues here, after `finally` has freed the memory.
        await _refuse(refusal, body, send_response)

    async def _serve(self, scope: Scope, headers: Headers, body: Body, send: Send) -> None:
        # This comes before the proxy headers, which replace the peer's address.
        if self._is_protected and not is_loopback(scope.get("client")):
            raise Problem(
                403, ErrorCode.PERMISSION_DENIED, PROTECTED_TEXT, headers={"Connection": "close"}
            )
        self._check_size(scope)
        self._proxies.apply(scope, headers)
        scope["path"] = _path_of(scope)
        self._origins.check(scope["scheme"], headers, scope["path"], scope.get(HOST_NAME, ""))
        body.check_announced()  # refuses a Content-Length above the limit
        if "access-control-request-method" in headers and scope["method"] == "OPTIONS":
            await preflight(headers)(scope, body.receive, send)
        else:
            await self._router(scope, body.receive, send)

    def _check_size(self, scope: Scope) -> None:
        """Raises Problem if the URL and the headers are too large.

        The parser, h11, has the same limit, but does not apply it if all headers arrive at once.
        """
        size = len(scope["raw_path"]) + len(scope["query_string"])
        # Each header has four more bytes: a colon, a space, and CRLF.
        size += sum(len(name) + len(value) + 4 for name, value in scope["headers"])
        if size > self._header_size_max:
            text = (
                f"the headers are larger than {self._header_size_max} bytes (api.header_size_max)"
            )
            raise Problem(431, ErrorCode.INVALID_REQUEST, text)


def _path_of(scope: Scope) -> str:
    """Returns the request's path with normalized percent-escapes, for the router.

    An escaped slash stays escaped, because it belongs to a path parameter, such as a function's
    name. `Resource` unescapes the parameters after routing. Raises Problem if the URL is not UTF-8.
    """
    path: str = scope["raw_path"].decode("ascii")
    try:
        unquote(scope["query_string"].decode(), errors="strict")  # only validates the query
        if "%" not in path:
            return path
        names = [unquote(name, errors="strict") for name in path.split("/")]
    except UnicodeDecodeError:
        raise BadRequest("the URL must be UTF-8 after its percent-escapes are decoded") from None
    return "/".join(quote(name, safe="") for name in names)


async def _refuse(response: Response, body: Body, send: Send) -> None:
    """Sends an error response at once, but completes it only after draining the request's body.

    Closing a connection with unread data would reset it, and the client would lose the response.
    """
    start = {"status": response.status_code, "headers": response.raw_headers}
    await send({"type": "http.response.start", **start})
    await send({"type": "http.response.body", "body": response.body, "more_body": True})
    await body.discard()
    await send({"type": "http.response.body"})


async def _not_found(_scope: Scope, _receive: Receive, _send: Send) -> None:
    raise Problem(404, ErrorCode.NOT_FOUND, "there is no such resource")


def _problem_of(error: Exception) -> Problem:
    """Converts any exception to an HTTP error, and logs it if it is unexpected."""
    if isinstance(error, Problem):
        return error
    if isinstance(error, TaskqError):
        return problem_from(error)
    log.error("a request failed unexpectedly", exc_info=error)
    return Problem(500, "INTERNAL", "the request failed; see the node's log for details")
