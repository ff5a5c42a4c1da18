"""Ids of tasks that the machine submits by itself: the same on every node."""

from __future__ import annotations

from hashlib import sha256


def made_id(wall: int, origin: bytes) -> bytes:
    """A UUIDv7 of this wall time, with a hash of time and origin in place of chance."""
    time = wall.to_bytes(6, "big")
    lot = sha256(time + origin).digest()
    return time + bytes((0x70 | lot[0] & 0x0F, lot[1], 0x80 | lot[2] & 0x3F)) + lot[3:10]
