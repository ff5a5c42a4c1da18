"""A webhook receiver on loopback, whose responses the test controls."""

import json
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from queue import SimpleQueue
from typing import Any, NamedTuple

from tests.integration.config.live_node import PATIENCE_SECS


class Received(NamedTuple):
    """A request that waits for a status in `answer`, or for a status and headers."""

    path: str
    headers: Message
    body: bytes
    answer: SimpleQueue[int | tuple[int, dict[str, str]]]

    @property
    def event(self) -> dict[str, Any]:
        return json.loads(self.body)


class Receiver(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.new: SimpleQueue[Received] = SimpleQueue()
        self.seen: list[Received] = []

    def take(self, status: int | None = 204) -> Received:
        """Waits for the next request, and answers it with `status`. None leaves it unanswered."""
        received = self.new.get(timeout=2 * PATIENCE_SECS)
        if status is not None:
            received.answer.put(status)
        return received


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        received = Received(self.path, self.headers, body, SimpleQueue())
        self.server.seen.append(received)
        self.server.new.put(received)
        with suppress(OSError):  # the sender has given up
            answer = received.answer.get()
            status, headers = (answer, {}) if isinstance(answer, int) else answer
            self.send_response_only(status)
            for name, value in headers.items():
                self.send_header(name, value)
            self.end_headers()


@contextmanager
def receiving(tls: ssl.SSLContext | None = None) -> Iterator[Receiver]:
    with Receiver() as receiver:
        if tls is not None:
            receiver.socket = tls.wrap_socket(receiver.socket, server_side=True)
        threading.Thread(target=receiver.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield receiver
        finally:
            receiver.shutdown()
            for request in receiver.seen:
                request.answer.put(503)
