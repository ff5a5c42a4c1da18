"""Records: msgpack arrays that start with the format version."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgpack

from taskq.machine.keys import FORMAT

# Payloads and results are kept as they came, behind one byte that names the format.
_RAW = bytes((FORMAT,))

# A value of each form that records have, at each size at which its encoding changes.
_FORMS = (
    [sign * 2**bits - less for sign in (1, -1) for bits in range(63) for less in (0, 1)],
    [("x" * size, bytes(size)) for size in (0, 31, 32, 255, 256, 65_535, 65_536)],
    [([0] * size, {str(-key): "é" for key in range(size)}) for size in (0, 15, 16)],
    (None, True, False, 2**63),
)


def _fastest() -> tuple[Callable[[Any], bytes], Callable[[bytes | memoryview], Any]]:
    """msgspec comes with a node, and packs a task's head in a quarter of the time. All nodes must
    write the same bytes, so it is used only if it packs as msgpack does."""
    usual = msgpack.Packer().pack, partial(msgpack.unpackb, strict_map_key=False)
    try:
        from msgspec.msgpack import Decoder, Encoder
    except ImportError:
        return usual
    fast = Encoder().encode
    return (fast, Decoder().decode) if fast(_FORMS) == msgpack.packb(_FORMS) else usual


# For values of the forms above only, and never for bytes that a client sent.
_CODEC: Final = _fastest()
pack_array: Final = _CODEC[0]
unpack_array: Final = _CODEC[1]


def pack(*fields: Any) -> bytes:
    """The bytes of a record. Deterministic: the same fields give the same bytes on every node."""
    return pack_array([FORMAT, *fields])


def format_of(record: bytes) -> int:
    """The format version of a record made by `pack`, of any version."""
    version: int = msgpack.unpackb(record, strict_map_key=False)[0]
    return version


def unpack(record: bytes) -> list[Any]:
    """The fields of a record, without the version. Another version is a bug: the node checks the
    format of a state (`format_of` its clocks) before it loads it."""
    fields: list[Any] = unpack_array(record)
    version = fields.pop(0)
    assert version == FORMAT, f"record of format {version}"
    return fields


def pack_raw(content: bytes) -> bytes:
    """The record of a payload or result."""
    return _RAW + content


def unpack_raw(record: bytes) -> bytes:
    """The payload or result of a record."""
    assert record[0] == FORMAT, f"record of format {record[0]}"
    return record[1:]
