"""Runs the ASGI application for one HTTP request.

`HttpConnection` creates an `Exchange` for each request. The exchange translates between ASGI
messages and the events of h11, the HTTP parser.
"""

import asyncio
import logging
import time
from email.utils import formatdate
from functools import lru_cache
from http.client import responses
from typing import TYPE_CHECKING

import h11
from starlette.types import ASGIApp, Message, Scope

if TYPE_CHECKING:
    from cluster.gateway.http.connection import HttpConnection

# Earlier releases served the port with uvicorn, and operators may filter their logs by this name.
_log = logging.getLogger("uvicorn.error")


class Exchange:
    """Runs the application for one request. The connection adds the body as it arrives."""

    def __init__(self, connection: HttpConnection, *, is_head: bool, awaits_continue: bool) -> None:
        self._connection = connection
        self._is_head = is_head  # whether the request's method is HEAD
        # Whether the client waits for "100 Continue" before it sends the body.
        self._awaits_continue = awaits_continue
        # The part of the request's body that the application has not received yet.
        self._body = bytearray()
        self._has_more_body = True
        # Set when `receive` has something new to return.
        self._changed = asyncio.Event()
        # Whether the status line and the headers of the response have been written.
        self.is_started = False
        # Whether the response is complete, or can no longer be sent.
        self._is_over = False

    @property
    def body_size(self) -> int:
        """How many bytes of the request's body wait for the application."""
        return len(self._body)

    def add_body(self, data: bytes) -> None:
        """Keeps a part of the request's body for the application."""
        self._body += data
        self._changed.set()

    def end_body(self) -> None:
        """Notes that the whole request has arrived."""
        self._has_more_body = False
        self._changed.set()

    def end(self) -> None:
        """Ends the exchange.

        From now on, `receive` returns a disconnect, and `send` drops its messages.
        """
        self._is_over = True
        self._changed.set()

    async def run(self, application: ASGIApp, scope: Scope) -> None:
        """Calls the application. If it leaves its response unfinished, closes the connection."""
        try:
            await application(scope, self.receive, self.send)
        except Exception:  # noqa: BLE001 - the outermost level of a request's task
            _log.exception("Exception in ASGI application\n")
        else:
            if not self._is_over:
                missing = "completing" if self.is_started else "starting"
                _log.error("ASGI callable returned without %s response.", missing)
        finally:
            if not self._is_over:
                self._connection.fail_response()

    async def receive(self) -> Message:
        """Returns the next part of the request's body.

        After the last part, this waits until the exchange ends, and returns a disconnect.
        """
        if self._awaits_continue and not self._is_over:
            self._awaits_continue = False
            go_ahead = h11.InformationalResponse(status_code=100, headers=[], reason="Continue")
            self._connection.write(go_ahead)
        if not self._is_over:
            await self._changed.wait()
            self._changed.clear()
        if self._is_over:
            return {"type": "http.disconnect"}
        body = bytes(self._body)
        self._body.clear()
        self._connection.regulate_reading()
        return {"type": "http.request", "body": body, "more_body": self._has_more_body}

    async def send(self, message: Message) -> None:
        """Writes a part of the response.

        A cancelled call has written nothing, because the only `await` comes before the write. Such
        a call can safely be repeated.
        """
        if not self._is_over:
            await self._connection.writable.wait()
        if self._is_over:
            return
        if message["type"] == "http.response.start":
            self._write_head(message)
        else:
            self._write_body(message)

    def _write_head(self, message: Message) -> None:
        self.is_started = True
        self._awaits_continue = False
        status = message["status"]
        headers = [(b"date", _http_date(int(time.time()))), *message.get("headers", ())]
        head = h11.Response(status_code=status, headers=headers, reason=responses.get(status, ""))
        self._connection.write(head)

    def _write_body(self, message: Message) -> None:
        body = message.get("body", b"")
        if body and not self._is_head:
            self._connection.write(h11.Data(data=body))
        if not message.get("more_body", False):
            self._connection.write(h11.EndOfMessage())
            self._connection.finish_response()


@lru_cache(maxsize=1)
def _http_date(unix_secs: int) -> bytes:
    return formatdate(unix_secs, usegmt=True).encode()
