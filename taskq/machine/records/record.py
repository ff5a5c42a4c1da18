"""Encodes the state's records as msgpack arrays that start with the format version."""

from typing import Any

import msgpack

from taskq.machine.records.keys import FORMAT
from taskq.primitives.packing import pack_array, unpack_array

# Payloads and results are stored unchanged, after one byte with the format version.
_RAW = bytes((FORMAT,))


def pack(*fields: Any) -> bytes:
    """Encodes a record. The same fields produce the same bytes on every node."""
    return pack_array([FORMAT, *fields])


def format_of(record: bytes) -> int:
    """Returns the format version of a record, even if that version is not supported."""
    version: int = msgpack.unpackb(record, strict_map_key=False)[0]
    return version


def unpack(record: bytes) -> list[Any]:
    """Returns the fields of a record, without the format version.

    A node checks the format before it loads a state, so a different version here is a bug.
    """
    fields: list[Any] = unpack_array(record)
    version = fields.pop(0)
    assert version == FORMAT, f"record of format {version}"
    return fields


def pack_raw(content: bytes) -> bytes:
    """Encodes a payload or result as a record."""
    return _RAW + content


def unpack_raw(record: bytes) -> bytes:
    """Returns the payload or result stored in a record."""
    assert record[0] == FORMAT, f"record of format {record[0]}"
    return record[1:]
