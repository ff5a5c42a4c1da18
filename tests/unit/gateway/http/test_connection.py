"""A connection of the HTTP port between a transport in memory and a small ASGI application."""

import asyncio
import gc
import weakref

import pytest

from cluster.config.groups import Api
from cluster.gateway.http import connection as connection_module
from cluster.gateway.http.connection import WAITING_SIZE_MAX, HttpConnection, PortState
from cluster.gateway.http.control import STATE_NAME
from tests.waiting import until_async

GET = b"GET /echo HTTP/1.1\r\nHost: a\r\n\r\n"
CHUNKED = b"POST /echo HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
BRIEF_SECS = 0.1


def post(path: bytes, size: int, header: bytes = b"") -> bytes:
    return b"POST %s HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n%s\r\n" % (path, size, header)


class Client(asyncio.Transport):
    """The transport of a connection, as its client sees it."""

    def __init__(self, port: PortState) -> None:
        super().__init__({"peername": ("::1", 5000, 0, 0), "sockname": ("::1", 80, 0, 0)})
        self.received = b""
        self.is_read = True
        self.is_closed = False
        self.connection = HttpConnection(port)
        self.connection.connection_made(self)

    def send(self, data: bytes) -> None:
        self.connection.data_received(data)

    def write(self, data: bytes) -> None:
        self.received += data

    def pause_reading(self) -> None:
        self.is_read = False

    def resume_reading(self) -> None:
        self.is_read = True

    def is_closing(self) -> bool:
        return self.is_closed

    def close(self) -> None:
        if not self.is_closed:
            self.is_closed = True
            asyncio.get_running_loop().call_soon(self.connection.connection_lost, None)

    abort = close

    async def responses(self, count: int = 1) -> None:
        await until_async(lambda: self.received.count(b"HTTP/1.1 200 OK") == count)

    async def closed(self) -> None:
        await until_async(self.is_closing)


class Site:
    """Echoes the body. The path says what it does before, or instead."""

    def __init__(self) -> None:
        self.gate = asyncio.Event()
        self.scopes = []
        self.has_seen_disconnect = False

    async def __call__(self, scope, receive, send) -> None:
        self.scopes.append(scope)
        path = scope["path"]
        if path == "/fail":
            raise RuntimeError("a bug")
        if path == "/gate":
            with scope["state"][STATE_NAME].held_up():
                await self.gate.wait()
        body = b"" if path == "/early" else await self.read(receive)
        if path == "/wait":
            await self.read(receive)
        headers = [(b"content-length", b"%d" % len(body))]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        if path != "/unfinished":
            await send({"type": "http.response.body", "body": body})

    async def read(self, receive) -> bytes:
        body = b""
        while True:
            message = await receive()
            self.has_seen_disconnect |= message["type"] == "http.disconnect"
            body += message.get("body", b"")
            if not message.get("more_body"):
                return body


def port_with(**settings) -> PortState:
    return PortState(Site(), Api(**settings), lambda: 0)


@pytest.fixture
def port() -> PortState:
    return port_with()


async def test_the_application_gets_the_request_and_the_client_its_response(port):
    client = Client(port)
    client.send(post(b"/a%20b?c=d", 2) + b"hi")
    await client.responses()
    (scope,) = port.application.scopes
    assert (scope["path"], scope["raw_path"], scope["query_string"]) == ("/a b", b"/a%20b", b"c=d")
    assert (scope["scheme"], scope["client"]) == ("http", ("::1", 5000))
    assert b"\r\ndate: " in client.received
    assert client.received.endswith(b"\r\n\r\nhi")
    assert not client.is_closed


async def test_a_response_to_head_has_no_body(port):
    client = Client(port)
    client.send(post(b"/echo", 2).replace(b"POST", b"HEAD") + b"hi")
    await client.responses()
    assert client.received.endswith(b"content-length: 2\r\n\r\n")


@pytest.mark.parametrize(
    "request_bytes", [b"GET / HTTP/1.0\r\n\r\n", post(b"/", 0, b"Connection: close\r\n")]
)
async def test_a_client_may_ask_for_a_single_response(port, request_bytes):
    client = Client(port)
    client.send(request_bytes + GET)
    await client.closed()
    assert client.received.count(b"HTTP/1.1 ") == 1


async def test_pipelined_requests_are_answered_in_order(port):
    client = Client(port)
    client.send(b"".join(post(b"/echo", 5) + b"<%03d>" % number for number in range(60)))
    await client.responses(60)
    positions = [client.received.index(b"<%03d>" % number) for number in range(60)]
    assert positions == sorted(positions)


async def test_an_upgrade_is_ignored(port):
    client = Client(port)
    client.send(post(b"/echo", 0, b"Connection: Upgrade\r\nUpgrade: h2c\r\n") + GET)
    await client.responses(2)


async def test_continue_is_sent_only_when_the_application_reads(port):
    client = Client(port)
    client.send(post(b"/gate", 2, b"Expect: 100-continue\r\n"))
    await until_async(lambda: port.application.scopes)
    assert client.received == b""
    port.application.gate.set()
    await until_async(lambda: client.received == b"HTTP/1.1 100 Continue\r\n\r\n")
    client.send(b"hi")
    await client.responses()


async def test_the_rest_of_a_body_is_dropped_after_an_early_response(port):
    client = Client(port)
    client.send(post(b"/early", 2 * WAITING_SIZE_MAX))
    await client.responses()
    client.send(bytes(2 * WAITING_SIZE_MAX) + GET)
    await client.responses(2)


async def test_reading_pauses_while_the_application_is_behind(port):
    client = Client(port)
    client.send(post(b"/gate", 2 * WAITING_SIZE_MAX) + bytes(WAITING_SIZE_MAX + 1))
    assert not client.is_read
    port.application.gate.set()
    await until_async(lambda: client.is_read)


async def test_a_waiting_request_notices_a_hang_up_unless_much_follows_it(port):
    client = Client(port)
    client.send(post(b"/wait", 0) + GET)
    assert client.is_read
    client.send(bytes(WAITING_SIZE_MAX + 1))
    assert not client.is_read
    client.close()
    await until_async(lambda: port.application.has_seen_disconnect)
    assert client.received == b""


async def test_tiny_chunks_are_parsed_over_many_rounds_of_the_loop(port):
    client = Client(port)
    client.send(CHUNKED + b"1\r\nx\r\n" * 1000 + b"0\r\n\r\n")
    assert not client.is_read
    round_count = 0
    while not client.received:
        round_count += 1
        await asyncio.sleep(0)
    assert round_count >= 20
    assert client.received.endswith(b"\r\n\r\n" + b"x" * 1000)
    assert client.is_read


async def test_a_body_of_known_size_is_parsed_at_once_however_many_lines_it_has(port):
    client = Client(port)
    client.send(post(b"/echo", 2000))
    client.send(b"\r\n" * 1000)
    assert client.is_read


@pytest.mark.parametrize("before", [b"", GET])
async def test_a_request_that_stops_half_way_gets_408(before):
    client = Client(port_with(request_timeout_secs=BRIEF_SECS))
    client.send(before + GET[:-2])
    await client.closed()
    assert b"HTTP/1.1 408 " in client.received


async def test_the_time_for_which_the_application_holds_a_request_up_does_not_count():
    port = port_with(request_timeout_secs=BRIEF_SECS)
    held_up = Client(port)
    held_up.send(post(b"/gate", 2))
    silent = Client(port)
    await silent.closed()
    assert silent.received == b""
    assert not held_up.is_closed
    port.application.gate.set()
    await held_up.closed()
    assert held_up.received.startswith(b"HTTP/1.1 408 ")


async def test_a_client_that_does_not_read_gets_no_more_and_is_cut_off():
    client = Client(port_with(request_timeout_secs=BRIEF_SECS))
    client.send(GET)
    client.connection.pause_writing()
    await client.closed()
    assert client.received == b""


async def test_an_idle_connection_is_closed(port, monkeypatch):
    monkeypatch.setattr(connection_module, "KEEP_ALIVE_SECS", 0.01)
    client = Client(port)
    client.send(GET)
    await client.closed()
    assert client.received.startswith(b"HTTP/1.1 200 ")


async def test_at_the_limit_only_a_connection_that_has_been_idle_gives_way(monkeypatch):
    port = port_with(max_connections=1)
    first = Client(port)
    first.send(GET)
    await first.responses()
    monkeypatch.setattr(connection_module, "IDLE_SECS_MIN", 3600)
    assert Client(port).received.startswith(b"HTTP/1.1 503 TOO_MANY_CONNECTIONS")
    monkeypatch.setattr(connection_module, "IDLE_SECS_MIN", 0)
    assert not Client(port).is_closed
    assert first.is_closed


async def test_a_stop_waits_for_the_response_under_way(port):
    idle = Client(port)
    busy = Client(port)
    busy.send(post(b"/gate", 0) + GET)
    idle.connection.stop()
    busy.connection.stop()
    assert (idle.is_closed, busy.is_closed) == (True, False)
    port.application.gate.set()
    await busy.closed()
    assert busy.received.count(b"HTTP/1.1 200 ") == 1


@pytest.mark.parametrize(
    ("path", "status", "logged"),
    [(b"/fail", 500, "a bug"), (b"/unfinished", 200, "without completing response")],
)
async def test_a_bug_of_the_application_is_logged_and_closes(port, caplog, path, status, logged):
    client = Client(port)
    client.send(post(path, 0))
    await client.closed()
    assert client.received.startswith(b"HTTP/1.1 %d " % status)
    assert logged in caplog.text


async def test_a_closed_connection_is_freed_without_a_collection(port):
    client = Client(port)
    client.send(GET)
    await client.responses()
    connection = weakref.ref(client.connection)
    gc.disable()
    try:
        client.close()
        del client.connection
        port.application.scopes.clear()
        await until_async(lambda: connection() is None)
    finally:
        gc.enable()
