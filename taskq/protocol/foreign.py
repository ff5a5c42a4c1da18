"""Recognises clients of other protocols, and answers them with an error that their users can read.

6379 is also the port of Redis, so a Redis client is often the first to meet a node. Pure. It is
called for a connection whose first bytes are not a taskq frame.
"""

from __future__ import annotations

import re
from enum import Enum

from taskq.errors import ErrorCode

_NODE = "this is a taskq node, which has its own protocol: use a taskq client"
# Bytes of the beginning that are looked at: a request line of HTTP up to its version mostly fits.
BEGINNING_SIZE = 256

# The reverse: a client of taskq that meets a Redis. That is silent after Hello, because it waits
# for the end of a line. It refuses this line, which a node takes for an incomplete frame.
REDIS_PROBE = b"?\r\n"
REDIS_REFUSALS = (b"-ERR ", b"-NOAUTH ", b"-DENIED ")
MET_REDIS = (
    "this is a Redis server, not a taskq node. Both use port 6379 by default: use the URL that"
    " your node printed when it started"
)
MET_HTTP = (
    "this port speaks HTTP, like that of the web page and REST: use the taskq:// URL that your node"
    " printed when it started"
)


class Foreign(Enum):
    """The protocol of a client that does not speak taskq's."""

    REDIS = "Redis"
    HTTP = "HTTP"
    AMQP = "AMQP"
    TEXT = "a protocol of text lines"


_HTTP = re.compile(rb"[A-Z]{3,7} [^\r\n]* HTTP/|(?:GET|HEAD|POST|PUT|DELETE|OPTIONS|PATCH) [/*]")
# A command as an array, or as a line of its own.
_REDIS = re.compile(
    rb"\*\d+\r|(?:PING|AUTH|HELLO|INFO|COMMAND|CLIENT|SELECT|GET|SET|QUIT|ECHO)\b", re.IGNORECASE
)
_TEXT = re.compile(rb"[\t\r\n\x20-\x7e]+")


def recognise(beginning: bytes) -> Foreign | None:
    """The protocol that begins with these bytes, or None if it is unknown."""
    if _HTTP.match(beginning):
        return Foreign.HTTP
    if beginning.startswith(b"AMQP"):
        return Foreign.AMQP
    if _REDIS.match(beginning):
        return Foreign.REDIS
    return Foreign.TEXT if _TEXT.fullmatch(beginning) else None


def foreign_answer(foreign: Foreign, text: str = _NODE) -> bytes:
    """The bytes to send before closing: `text`, one line of ASCII, as an error of that protocol."""
    line = f"{ErrorCode.INVALID_REQUEST.value}: {text}".encode("ascii")
    if foreign is Foreign.REDIS:
        return b"-ERR " + line + b"\r\n"
    if foreign is Foreign.HTTP:
        head = (
            "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=us-ascii\r\n"
            f"Content-Length: {len(line) + 1}\r\nConnection: close\r\n\r\n"
        )
        return head.encode() + line + b"\n"
    return line + b"\r\n"
