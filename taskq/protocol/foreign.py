"""Recognises clients of other protocols, and answers them with an error that their users can read.

A node uses this module if the first bytes of a connection are not a taskq frame. That often happens
with Redis clients, because taskq and Redis both use port 6379 by default.
"""

import re
from enum import Enum

from taskq.errors import ErrorCode

_DEFAULT_TEXT = "this is a taskq node, which has its own protocol: use a taskq client"
# The number of initial bytes that are examined. Most HTTP request lines fit into this size.
BEGINNING_SIZE = 256

# The following constants serve the opposite case, in which a taskq client reaches the wrong server.
# Redis does not respond to taskq's handshake, because it waits for the end of a line. The client
# therefore sends this probe. Redis replies with an error, while a node sees an incomplete frame.
REDIS_PROBE = b"?\r\n"
# Redis's reply to the probe begins with one of these.
REDIS_REFUSALS = (b"-ERR ", b"-NOAUTH ", b"-DENIED ")
# The error messages for a client that has reached a Redis server or an HTTP server.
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
# Matches a Redis command in either of its forms: a RESP array, or an inline command.
_REDIS = re.compile(
    rb"\*\d+\r|(?:PING|AUTH|HELLO|INFO|COMMAND|CLIENT|SELECT|GET|SET|QUIT|ECHO)\b", re.IGNORECASE
)
_TEXT = re.compile(rb"[\t\r\n\x20-\x7e]+")


def recognise(beginning: bytes) -> Foreign | None:
    """Returns the protocol that a connection's first bytes belong to, or None if it is unknown."""
    if _HTTP.match(beginning):
        return Foreign.HTTP
    if beginning.startswith(b"AMQP"):
        return Foreign.AMQP
    if _REDIS.match(beginning):
        return Foreign.REDIS
    return Foreign.TEXT if _TEXT.fullmatch(beginning) else None


def foreign_answer(foreign: Foreign, text: str = _DEFAULT_TEXT) -> bytes:
    """Returns an error response in the client's protocol. `text` must be one line of ASCII."""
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
