"""Payloads and results as JSON: the value itself if it is one, else the bytes in base64.

Which it is says the task's header `content-type`, as for the functions of an app: JSON if there is
none. A value stands under `payload` or `result`, bytes under `payload_base64` or `result_base64`.
A value that is nested too deeply comes as bytes, so that it cannot spoil the answer around it.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from typing import Any

import msgpack

from cluster.gateway.rest.json_text import (
    BASE64_SUFFIX,
    JsonParser,
    Written,
    is_short,
    read_base64,
    read_json,
    text_of,
    write_json,
)
from taskq.app.arguments import CONTENT_TYPE_BYTES
from taskq.primitives.slices import Steps, finish
from taskq.typed.codec import CONTENT_TYPE_HEADER, DEPTH_MAX, JSON, codec_of

# The properties of a submit that become its payload together.
CALL_NAMES = ("args", "kwargs")
# Bytes that become base64 in one step.
_STEP_SIZE = 3 * 32 * 1024
_MSGPACK_MAPS = bytes([*range(0x80, 0x90), 0xDE, 0xDF])
_MSGPACK_ARRAYS = bytes([*range(0x90, 0xA0), 0xDC, 0xDD])


def content_text(
    name: str, data: bytes | None, headers: Mapping[str, str], *, as_bytes: bool
) -> Steps[tuple[str, bytes]]:
    """The property for a payload or result, `name`: its name, and its value as JSON."""
    if data is None or not (data or as_bytes):
        return name, b"null"
    codec = None if as_bytes else codec_of(headers.get(CONTENT_TYPE_HEADER))
    try:
        if codec is JSON and is_short(data):
            return name, write_json(read_json(data))
        if codec is JSON:
            return name, (yield from JsonParser(text_of([data], "utf-8")).content())
        if codec is not None:
            return name, (yield from _from_msgpack(data))
    except (ValueError, msgpack.UnpackException):
        pass  # not what the header says: the bytes tell all
    parts = []
    for at in range(0, len(data), _STEP_SIZE):
        parts.append(base64.b64encode(data[at : at + _STEP_SIZE]))
        yield
    return name + BASE64_SUFFIX, b"".join([b'"', *parts, b'"'])


def _from_msgpack(data: bytes) -> Steps[bytes]:
    """As JSON, value by value. Raises ValueError for what JSON cannot carry."""
    unpacker = msgpack.Unpacker(max_buffer_size=len(data))
    unpacker.feed(data)
    out = bytearray()

    def next_is(firsts: bytes) -> bool:
        return unpacker.tell() < len(data) and data[unpacker.tell()] in firsts

    def copy(depth: int) -> Steps[None]:
        is_map = next_is(_MSGPACK_MAPS)
        if not is_map and not next_is(_MSGPACK_ARRAYS):
            value = unpacker.unpack()
            if not isinstance(value, str | int | float | None):
                raise ValueError("not a value of JSON")
            out.extend(write_json(value))
            return
        if depth > DEPTH_MAX + len(CALL_NAMES):
            raise ValueError("nested too deeply")
        out.extend(b"{" if is_map else b"[")
        for place in range(unpacker.read_map_header() if is_map else unpacker.read_array_header()):
            out.extend(b"," if place else b"")
            if is_map:
                start = len(out)
                yield from copy(depth + 1)
                if not out.startswith(b'"', start):
                    raise ValueError("a key is not a string")
                out.extend(b":")
            yield from copy(depth + 1)
            yield
        out.extend(b"}" if is_map else b"]")

    yield from copy(0)
    if unpacker.tell() < len(data):
        raise ValueError("extra data")
    return bytes(out)


def write_content(
    name: str, data: bytes | None, headers: Mapping[str, str], *, as_bytes: bool
) -> dict[str, Any]:
    """As `content_text`, at once and as a value. For contents that are known to be short."""
    name, text = finish(content_text(name, data, headers, as_bytes=as_bytes))
    return {name: json.loads(text)}


def read_content(name: str, given: dict[str, Any]) -> bytes | None:
    """Takes a payload or result out of the properties of a request; None if there is none.

    Raises ValueError that names the property."""
    encoded = given.pop(name + BASE64_SUFFIX, None)
    if encoded is None:
        return bytes(_written(given.pop(name))) if name in given else None
    if given.pop(name, None) is not None:
        raise ValueError(f"{name}, {name}{BASE64_SUFFIX}: give only one of them")
    return encoded if isinstance(encoded, bytes) else read_base64(name + BASE64_SUFFIX, encoded)


def _written(value: Any) -> bytes:
    return value if isinstance(value, Written) else write_json(value)


def read_payload(given: dict[str, Any], headers: dict[str, str]) -> bytes:
    """Takes the payload out of the properties of a submit: `args` and `kwargs` of a function, or a
    value, or bytes. Bytes without a type of their own get one in `headers`. Raises ValueError."""
    said = {name: given.pop(name) for name in CALL_NAMES if name in given}
    if said and given.get("payload") is None:
        given.pop("payload", None)  # a client that sends null for all that it does not set
    call = {name: _written(value) for name, value in said.items() if value is not None}
    is_bytes = given.get("payload_base64") is not None
    if call and ("payload" in given or is_bytes):
        raise ValueError("args, kwargs: cannot be combined with payload or payload_base64")
    if not call.get("args", b"[").startswith(b"["):
        raise ValueError("args: must be an array")
    if not call.get("kwargs", b"{").startswith(b"{"):
        raise ValueError("kwargs: must be an object")
    payload = read_content("payload", given)
    if call:
        return b"{%b}" % b",".join(b'"%b":%b' % (name.encode(), call[name]) for name in call)
    if is_bytes:
        headers.setdefault(CONTENT_TYPE_HEADER, CONTENT_TYPE_BYTES)
    return payload or b""
