"""Converts payloads and results between their stored bytes and the JSON of the REST API.

Payloads and results are together called contents. The task's `content-type` header says how they
are encoded, and the default is JSON. Content that can be shown as JSON appears as a value under
`payload` or `result`. Any other content appears as Base64 under `payload_base64` or
`result_base64`. Base64 is also used for very deeply nested values, because a client might fail to
parse a response that contained them as JSON.

Functions that return `Steps` are generators, which yield wherever the work may be paused.
"""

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
from taskq.typed.codec import CONTENT_TYPE_HEADER, DEPTH_MAX, JSON, bare, codec_of

# The properties of a submit request that together form the payload of a function call.
CALL_NAMES = ("args", "kwargs")
# The levels of nesting around an argument in a payload, as in {"args": [ARGUMENT]}.
_CALL_DEPTH = 2
# How many bytes are encoded as Base64 in one step. A multiple of 3 needs no padding.
_STEP_SIZE = 3 * 32 * 1024
# The bytes with which a map or an array begins in MessagePack.
_MSGPACK_MAPS = bytes([*range(0x80, 0x90), 0xDE, 0xDF])
_MSGPACK_ARRAYS = bytes([*range(0x90, 0xA0), 0xDC, 0xDD])


def content_text(
    name: str, data: bytes | None, headers: Mapping[str, str], *, as_bytes: bool
) -> Steps[tuple[str, bytes]]:
    """Returns the property name and the JSON text for `data`.

    If `name` is "payload", the property name is either "payload" or "payload_base64". If `as_bytes`
    is true, the content is always shown as Base64.
    """
    if data is None:
        return name, b"null"
    if not data and not as_bytes:  # an empty text is not valid JSON
        return name, b"null"
    codec = None if as_bytes else codec_of(headers.get(CONTENT_TYPE_HEADER))
    try:
        if codec is JSON and is_short(data):
            return name, write_json(read_json(data))
        if codec is JSON:
            return name, (yield from JsonParser(text_of([data], "utf-8")).content())
        if codec is not None:
            return name, (yield from _from_msgpack(bare(data)))
    except ValueError, msgpack.UnpackException:
        pass  # the content cannot be shown as JSON, so fall back to Base64
    parts = []
    for offset in range(0, len(data), _STEP_SIZE):
        parts.append(base64.b64encode(data[offset : offset + _STEP_SIZE]))
        yield
    return name + BASE64_SUFFIX, b"".join([b'"', *parts, b'"'])


def _from_msgpack(data: bytes) -> Steps[bytes]:
    """Converts MessagePack to JSON, one value at a time.

    Raises ValueError if JSON cannot represent the data.
    """
    unpacker = msgpack.Unpacker(max_buffer_size=len(data))
    unpacker.feed(data)
    output = bytearray()

    def next_is(first_bytes: bytes) -> bool:
        return unpacker.tell() < len(data) and data[unpacker.tell()] in first_bytes

    def copy(depth: int) -> Steps[None]:
        """Appends the next MessagePack value to `output`, as JSON."""
        is_map = next_is(_MSGPACK_MAPS)
        if not is_map and not next_is(_MSGPACK_ARRAYS):
            value = unpacker.unpack()
            if not isinstance(value, str | int | float | None):
                raise ValueError("not a value of JSON")
            output.extend(write_json(value))
            return
        if depth > DEPTH_MAX + _CALL_DEPTH:
            raise ValueError("nested too deeply")
        output.extend(b"{" if is_map else b"[")
        count = unpacker.read_map_header() if is_map else unpacker.read_array_header()
        for index in range(count):
            if index:
                output.extend(b",")
            if is_map:
                # Copy the key, and check that it came out as a JSON string.
                start = len(output)
                yield from copy(depth + 1)
                if not output.startswith(b'"', start):
                    raise ValueError("a key is not a string")
                output.extend(b":")
            yield from copy(depth + 1)
            yield
        output.extend(b"}" if is_map else b"]")

    yield from copy(0)
    if unpacker.tell() < len(data):
        raise ValueError("extra data")
    return bytes(output)


def write_content(
    name: str, data: bytes | None, headers: Mapping[str, str], *, as_bytes: bool
) -> dict[str, Any]:
    """Returns a dictionary with the single property that `content_text` produces.

    This does not pause, so use it only for content that is known to be short.
    """
    name, text = finish(content_text(name, data, headers, as_bytes=as_bytes))
    return {name: json.loads(text)}


def read_content(name: str, properties: dict[str, object]) -> bytes | None:
    """Removes the content `name` from a request's properties, and returns its bytes.

    Returns None if the request has no such content. Raises ValueError if it is invalid.
    """
    encoded = properties.pop(name + BASE64_SUFFIX, None)
    if encoded is None:
        if name not in properties:
            return None
        return bytes(_as_json(properties.pop(name)))
    if properties.pop(name, None) is not None:
        raise ValueError(f"{name}, {name}{BASE64_SUFFIX}: give only one of them")
    if isinstance(encoded, bytes):  # in a long request, `JsonParser` has already decoded the Base64
        return encoded
    return read_base64(name + BASE64_SUFFIX, encoded)


def _as_json(value: object) -> bytes:
    """Returns a value as JSON text. A `Written` value from `JsonParser` already is JSON text."""
    return value if isinstance(value, Written) else write_json(value)


def read_payload(properties: dict[str, object], headers: dict[str, str]) -> bytes:
    """Removes the payload from a submit request's properties, and returns its bytes.

    The payload may be given as `args` and `kwargs`, as `payload`, or as `payload_base64`. In the
    last case, `headers` gets a default content type. Raises ValueError if the payload is invalid.
    """
    arguments = {name: properties.pop(name) for name in CALL_NAMES if name in properties}
    if arguments and properties.get("payload") is None:
        properties.pop("payload", None)  # some clients send null for every unset property
    call = {name: _as_json(value) for name, value in arguments.items() if value is not None}
    is_bytes = properties.get("payload_base64") is not None
    if call and ("payload" in properties or is_bytes):
        raise ValueError("args, kwargs: cannot be combined with payload or payload_base64")
    if "args" in call and not call["args"].startswith(b"["):
        raise ValueError("args: must be an array")
    if "kwargs" in call and not call["kwargs"].startswith(b"{"):
        raise ValueError("kwargs: must be an object")
    payload = read_content("payload", properties)
    if call:
        members = [b'"%b":%b' % (name.encode(), text) for name, text in call.items()]
        return b"{%b}" % b",".join(members)
    if is_bytes:
        headers.setdefault(CONTENT_TYPE_HEADER, CONTENT_TYPE_BYTES)
    return payload or b""
