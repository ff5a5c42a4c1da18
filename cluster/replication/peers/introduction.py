"""Defines the *introduction*, with which each node identifies itself in a connection's handshake.

Its layout must never change, because it is read before the two sides have agreed on a format
version. It is also read before the peer is authenticated, so it is kept simple: a few fixed-size
fields, followed by four short strings with a length byte each.
"""

from struct import Struct
from typing import NamedTuple

from cluster.replication.peers.errors import FrameError

MAGIC = b"taskqRFT"
# Increase this when a frame or the handshake changes. Two nodes use the lower of their formats.
FORMAT = 2
# The first format in which nodes exchange address tables (frames of the kind PLACES).
FORMAT_OF_PLACES = 2
NONCE_SIZE = 32
INCARNATION_SIZE = 16

# The fixed-size fields: magic, format, nonce, incarnation, generation.
_FIXED = Struct(f">8sB{NONCE_SIZE}s{INCARNATION_SIZE}sQ")
_TEXT_COUNT = 4
# This limit keeps an introduction below `frames.GREETING_SIZE_MAX`. Real ids have at most 64 bytes.
TEXT_SIZE_MAX = 200


class Introduction(NamedTuple):
    """Identifies the node, the process and the connection attempt at one end of a connection."""

    node_id: str
    cluster_id: str  # empty if the node belongs to no cluster yet
    disk_id: str
    incarnation: bytes  # a random value that the process chooses at startup
    generation: int  # increases with each connection that the process opens


def encode_introduction(own: Introduction, to: str, nonce: bytes, version: int = FORMAT) -> bytes:
    """Returns the payload of a HELLO or CHALLENGE frame for the node `to`.

    Raises `ValueError` if an id is longer than `TEXT_SIZE_MAX` bytes in UTF-8.
    """
    fixed = _FIXED.pack(MAGIC, version, nonce, own.incarnation, own.generation)
    texts = [text.encode() for text in (own.node_id, own.cluster_id, own.disk_id, to)]
    for text in texts:
        if len(text) > TEXT_SIZE_MAX:
            raise ValueError(f"{text!r} is longer than {TEXT_SIZE_MAX} bytes")
    return fixed + b"".join(bytes([len(text)]) + text for text in texts)


class Introduced(NamedTuple):
    """A decoded introduction, whose sender is not authenticated yet."""

    peer: Introduction
    to: str  # the id of the node that the sender wants to reach
    nonce: bytes
    version: int


def decode_introduction(payload: bytes) -> Introduced:
    """Decodes an introduction. Raises `FrameError` if the payload is invalid."""
    if len(payload) < _FIXED.size:
        raise FrameError(f"an introduction of {len(payload)} bytes")
    magic, version, nonce, incarnation, generation = _FIXED.unpack_from(payload)
    if magic != MAGIC or version < 1:
        raise FrameError("not an introduction of a taskq node")
    node_id, cluster_id, disk_id, to = _texts(payload)
    peer = Introduction(node_id, cluster_id, disk_id, incarnation, generation)
    return Introduced(peer, to, nonce, version)


def _texts(payload: bytes) -> list[str]:
    """Returns the strings that follow the fixed-size fields."""
    texts = []
    position = _FIXED.size
    for _ in range(_TEXT_COUNT):
        # A missing length byte is read as 0. The check of `end` below still detects the truncation.
        size = payload[position] if position < len(payload) else 0
        start = position + 1  # the string follows its length byte
        end = start + size
        if end > len(payload) or size > TEXT_SIZE_MAX:
            raise FrameError("an introduction is truncated or has a field that is too long")
        try:
            texts.append(payload[start:end].decode())
        except UnicodeDecodeError as error:
            raise FrameError("an introduction has a field that is not UTF-8") from error
        position = end
    if position != len(payload):
        raise FrameError("an introduction with extra bytes at the end")
    return texts
