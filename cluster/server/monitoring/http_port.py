"""A minimal HTTP server for metrics and health probes.

It supports only as much of HTTP/1.1 as scrapers and probes need. Each connection serves one GET or
HEAD request, and standard headers other than `Host` are ignored. Connections are limited in number
and duration.

Pages are produced by coroutines on the node's event loop, so a long page can yield to other work.
"""

import asyncio
import re
import ssl
from collections.abc import Awaitable, Callable, Sequence
from typing import cast

import structlog

from cluster.exposure import FOREIGN_NAME_TEXT, HostNames, is_loopback
from cluster.listening import ListeningPort, open_port, places_of
from cluster.server.connections.tls_port import PortRules, TlsPort
from taskq.limits import KIB

log = structlog.get_logger(__name__)

# A scraper's request is a few hundred bytes.
REQUEST_SIZE_MAX = 8 * KIB
# Enough for Prometheus, probes and a few manual requests.
CONNECTION_COUNT_MAX = 32
# The time limit for a whole connection, up to the last byte of the response.
CONNECTION_SECS = 10.0
# The number of connections that the kernel queues until the server accepts them.
BACKLOG = 100

# (status, content type, body)
Page = tuple[int, str, bytes]
PageMaker = Callable[[], Awaitable[Page]]

# A probe can skip checks with a query such as `?exclude=disk`. Adding the header
# `Taskq-Exclude: founding` has the same effect as `?exclude=disk,founding`.
_EXCLUDE = re.compile(rb"\ntaskq-exclude: *([a-z]+)", re.IGNORECASE)
# Likewise, the header `Taskq-Require: caught-up` adds the parameter `require=caught-up`.
_REQUIRE = re.compile(rb"\ntaskq-require: *([a-z-]+)", re.IGNORECASE)
_HOST = re.compile(rb"\nhost:(.*)", re.IGNORECASE)
TEXT = "text/plain; charset=utf-8"
_REASONS = {
    200: "OK",
    400: "Bad Request",
    403: "Forbidden",
    404: "Not Found",
    405: "Method Not Allowed",
    431: "Request Header Fields Too Large",
    500: "Internal Server Error",
    503: "Service Unavailable",
}


def requiring(target: str, check: str) -> str:
    """Returns a probe's path and query, with the parameter that adds another check."""
    separator = "&" if "?" in target else "?"
    return f"{target}{separator}require={check}"


class HttpPort:
    """Serves a few pages over HTTP or HTTPS.

    `pages` maps each path to the coroutine function that produces its page. A query string is
    ignored, unless `pages` has a key with exactly that path and query.

    While it listens on loopback, the port refuses public host names other than `host_names`. A web
    page could otherwise read it by DNS rebinding.
    """

    def __init__(self, pages: dict[str, PageMaker], host_names: Sequence[str] = ()) -> None:
        self.pages = pages
        self._host_names = host_names
        self._accepted_hosts: HostNames | None = None  # None accepts any
        self.connections: dict[_Connection, None] = {}  # the oldest first
        self._listener: ListeningPort | TlsPort | None = None

    async def start(
        self, host: str, port: int, context: Callable[[], ssl.SSLContext] | None = None
    ) -> int:
        """Starts listening, and returns the port number. If `port` is 0, the system chooses it.

        To use TLS, pass a `context` function. It is called for each handshake. Raises `OSError` if
        the port cannot be opened.
        """
        if all(is_loopback(address) for _, address in await places_of(host, port)):
            self._accepted_hosts = HostNames([host, *self._host_names])
        if context is not None:
            answer_to_plain_http = _packed((400, TEXT, b"this port requires TLS: use https://\n"))
            rules = PortRules(
                setting="monitoring.prometheus_port",
                count_max=lambda: CONNECTION_COUNT_MAX,
                secs=CONNECTION_SECS,
                plain_answer=lambda _: answer_to_plain_http,
            )
            self._listener = TlsPort(context, lambda: _Connection(self), rules)
            return await self._listener.open(host, port)
        self._listener = await open_port(lambda: _Connection(self), host, port, BACKLOG)
        return self._listener.port

    def accepts_host(self, head: bytes) -> bool:
        """Returns whether the port accepts the host that the headers of a request name."""
        accepted = self._accepted_hosts
        hosts = (host.decode("latin-1").strip() for host in _HOST.findall(head))
        return accepted is None or all(host in accepted for host in hosts)

    def has_room(self) -> bool:
        """Returns whether another connection can be accepted.

        At the limit, this closes the oldest connection that has sent no request, so that idle
        connections cannot block probes.
        """
        if len(self.connections) < CONNECTION_COUNT_MAX:
            return True
        for connection in self.connections:
            if not connection.has_asked:
                self.connections.pop(connection)
                connection.abort()
                return True
        return False

    async def stop(self) -> None:
        """Closes the port and its connections."""
        if self._listener is not None:
            self._listener.close()
        for connection in list(self.connections):
            connection.abort()


class _Connection(asyncio.Protocol):
    """Reads one request, writes the response, and closes the connection."""

    def __init__(self, port: HttpPort) -> None:
        self._port = port
        self._head = b""  # the request line and headers received so far
        self._transport: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._task: asyncio.Task[None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports do not inherit from `asyncio.Transport`, but have all of its methods.
        self._transport = cast(asyncio.Transport, transport)
        if not self._port.has_room():
            self._transport.abort()
            return
        self._port.connections[self] = None
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(CONNECTION_SECS, self._transport.abort)

    @property
    def has_asked(self) -> bool:
        """Whether a complete request has arrived on this connection."""
        return self._task is not None

    def data_received(self, data: bytes) -> None:
        if self._task is not None:
            return  # a second request, or a body: both are ignored
        self._head += data
        if len(self._head) > REQUEST_SIZE_MAX:
            self._write((431, TEXT, b"request too large\n"), head_only=False)
        elif b"\r\n\r\n" in self._head or b"\n\n" in self._head:
            self._task = asyncio.create_task(self._answer(self._head))

    def connection_lost(self, exc: Exception | None) -> None:
        self._port.connections.pop(self, None)
        self._transport = None
        if self._timer is not None:
            self._timer.cancel()
        if self._task is not None:
            self._task.cancel()

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    async def _answer(self, head: bytes) -> None:
        request_line = head.partition(b"\n")[0].decode("latin-1").strip()
        method, _, rest = request_line.partition(" ")
        target, _, version = rest.partition(" ")
        if not version.startswith("HTTP/1."):
            page: Page = (400, TEXT, b"bad request\n")
        elif not self._port.accepts_host(head):
            page = (403, TEXT, f"{FOREIGN_NAME_TEXT}\n".encode())
        elif method not in ("GET", "HEAD"):
            page = (405, TEXT, b"only GET\n")
        else:
            exclusion = _EXCLUDE.search(head)
            if exclusion:
                target = f"{target},{exclusion[1].decode()}"
            requirement = _REQUIRE.search(head)
            if requirement:
                target = requiring(target, requirement[1].decode())
            page = await self._page(target)
        self._write(page, head_only=method == "HEAD")

    async def _page(self, target: str) -> Page:
        path = target.partition("?")[0]
        maker = self._port.pages.get(target) or self._port.pages.get(path)
        if maker is None:
            return (
                404,
                TEXT,
                f"not found; available paths: {' '.join(sorted(self._port.pages))}\n".encode(),
            )
        try:
            return await maker()
        except Exception:
            log.exception(
                "a request to the monitoring port failed because of a bug in taskq", path=path
            )
            return 500, TEXT, b"the page failed; the node's log has the reason\n"

    def _write(self, page: Page, *, head_only: bool) -> None:
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        transport.write(_packed(page, head_only=head_only))
        transport.close()


def _packed(page: Page, *, head_only: bool = False) -> bytes:
    """Encodes a page as an HTTP response."""
    status, content_type, body = page
    allow = "Allow: GET, HEAD\r\n" if status == 405 else ""
    head = (
        f"HTTP/1.1 {status} {_REASONS[status]}\r\nContent-Type: {content_type}\r\n"
        f"Content-Length: {len(body)}\r\n{allow}Connection: close\r\n\r\n"
    )
    return head.encode() + (b"" if head_only else body)


def probe(check: Callable[[], str]) -> PageMaker:
    """Turns a health check into a page.

    The status is 200 if `check` returns "". Otherwise it is 503, with the returned text as the
    body.
    """

    async def page() -> Page:
        problem = check()
        if problem:
            return 503, TEXT, f"{problem}\n".encode()
        return 200, TEXT, b"ok\n"

    return page
