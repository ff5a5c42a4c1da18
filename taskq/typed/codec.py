"""How Python values travel as payloads and results: JSON or msgpack, never pickle.

    JSON      None, bool, int, float (finite), str; lists and tuples; dicts whose keys are text
    msgpack   the same with any float, bytes, and dicts whose keys may also be int or bytes; ints
              have 64 bits

Tuples come back as lists. What a codec cannot carry is refused by name instead of being changed:
plain `json` would turn the key 1 into "1". Knows neither tasks nor functions.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import msgpack

from taskq.typed.misfits import MARK, is_marked
from taskq.typed.placeholder import Placeholder
from taskq.typed.shape import Mismatch, is_secret
from taskq.typed.untyped import UNTYPED

CONTENT_TYPE_HEADER = "content-type"
CONTENT_TYPE_JSON = "application/json"
CONTENT_TYPE_MSGPACK = "application/msgpack"
# Deeper values would meet the limits of the interpreter's stack or of msgpack, here or there.
DEPTH_MAX = 100
# Python neither writes nor reads more than 4,300 digits.
INT_BITS_MAX = 14_000
_NAME_LENGTH_MAX = 20
# The mark of `misfits.py` in JSON, for each value of its flags: white space at the end, which
# readers without annotations pass over.
_JSON_MARKS = (b"\t \t  ", b"\t \t \t", b"\t \t\t ", b"\t \t\t\t")


@dataclass(frozen=True, slots=True)
class Codec:
    """A way to write values. `encode` raises TypeError or ValueError, `decode` ValueError."""

    name: str
    content_type: str
    key_types: tuple[type, ...]
    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]

    def encode_result(self, data: Any) -> bytes:
        """As `encode`, for what `CallShape.write_result` has returned."""
        if self is JSON and is_marked(data) and data[0] is MARK:  # not the task's own text
            return self.encode(data[1]) + _JSON_MARKS[data[2]]
        return self.encode(data)

    def decode_result(self, packed: bytes) -> Any:
        """As `decode`, for a reader that converts the result by its annotation."""
        data, end = self.decode(packed), packed[-5:]
        return [MARK, data, _JSON_MARKS.index(end)] if self is JSON and end in _JSON_MARKS else data

    def flaw(self, value: Any, where: str) -> str:
        """What of `value` cannot be carried, in words that begin with its place; "" for nothing.

        `where` is how the value is called, for example the name of an argument. A placeholder is no
        flaw, but `encode` refuses it.
        """
        found = _flaw(self, value, 0)
        return f"{where}{found[0]} {found[1]}" if found else ""


_json_text = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode


def _write_json(value: Any) -> bytes:
    """`json` has a short way for a lone string, but none for an integer."""
    return (repr(value) if type(value) is int else _json_text(value)).encode()


def _write_msgpack(value: Any) -> bytes:
    try:
        packed: bytes = msgpack.packb(value)
    except OverflowError as error:
        raise ValueError(str(error)) from error
    return packed


def _read_msgpack(data: bytes) -> Any:
    try:
        return msgpack.unpackb(data, strict_map_key=False)
    except msgpack.UnpackException as error:
        raise ValueError(str(error) or "unexpected end of data") from error
    except TypeError as error:
        raise ValueError("a map or an array is used as a key") from error


JSON = Codec("json", CONTENT_TYPE_JSON, (str,), _write_json, json.loads)
MSGPACK = Codec("msgpack", CONTENT_TYPE_MSGPACK, (str, int, bytes), _write_msgpack, _read_msgpack)
CODECS = {codec.name: codec for codec in (JSON, MSGPACK)}
_BY_CONTENT_TYPE = {codec.content_type: codec for codec in (JSON, MSGPACK)}


def codec_named(name: object) -> Codec:
    """The codec that the option `codec` names. Raises ValueError."""
    if isinstance(name, str) and name in CODECS:
        return CODECS[name]
    is_word = isinstance(name, str) and len(name) <= _NAME_LENGTH_MAX  # else it may be a key
    given = repr(name) if is_word else f"this {type(name).__name__}"
    advice = "" if is_word else "; to encrypt, write App(codec=taskq.Encrypted([key]))"
    raise ValueError(f"codec: must be one of {', '.join(CODECS)}, not {given}{advice}")


def codec_of(content_type: str | None) -> Codec | None:
    """The codec that a content type names, parameters and case aside; JSON where there is none,
    None for what we cannot read."""
    if content_type is None:
        return JSON
    found = _BY_CONTENT_TYPE.get(content_type)
    return found or _BY_CONTENT_TYPE.get(content_type.partition(";")[0].strip().lower())


def json_data(value: Any, where: str) -> Any:
    """A value without an annotation as data for JSON. Raises TypeError that begins with `where`."""
    try:
        data = UNTYPED.write(value)
    except Mismatch:
        data = value
    if flaw := JSON.flaw(data, where):
        raise TypeError(flaw)
    return data


# Where in a value, as text behind its name, and what is wrong there.
_Flaw = tuple[str, str] | None


def _flaw(codec: Codec, value: Any, depth: int) -> _Flaw:
    if value is None or value is True or value is False:
        return None
    if isinstance(value, str):
        return None if value.isascii() or _is_unicode(value) else ("", "contains a lone surrogate")
    if isinstance(value, int):
        return _flaw_of_int(codec, value)
    if isinstance(value, float):
        if codec is JSON and not math.isfinite(value):
            return "", f'is {value}, which json cannot carry; use codec="msgpack"'
        return None
    if isinstance(value, list | tuple | dict):
        if depth == DEPTH_MAX:
            return "", f"is nested more than {DEPTH_MAX} deep (or contains itself)"
        return _flaw_of_many(codec, value, depth + 1)
    if isinstance(value, bytes):
        return None if codec is MSGPACK else ("", 'is bytes, which need codec="msgpack"')
    name = type(value).__name__
    article = "an" if name[:1].lower() in "aeio" else "a"  # a UUID, a User
    text = f"is {article} {name}, which {codec.name} cannot carry"
    return None if isinstance(value, Placeholder) else ("", text)


def _flaw_of_int(codec: Codec, value: int) -> _Flaw:
    if codec is MSGPACK and not -(1 << 63) <= value < 1 << 64:
        return "", "is an int beyond 64 bits, which msgpack cannot carry"
    if value.bit_length() > INT_BITS_MAX:
        return "", f"is an int of {value.bit_length()} bits, at most {INT_BITS_MAX} can be carried"
    return None


def _flaw_of_many(
    codec: Codec, value: list[Any] | tuple[Any, ...] | dict[Any, Any], depth: int
) -> _Flaw:
    if not isinstance(value, dict):
        for place, member in enumerate(value):
            if found := _flaw(codec, member, depth):
                return f"[{place}]{found[0]}", found[1]
        return None
    for key, member in value.items():
        if not isinstance(key, codec.key_types) or isinstance(key, bool):
            kind = type(key).__name__
            return "", f"has the key {_shown(key)} ({kind}), which {codec.name} cannot carry"
        if found := _flaw(codec, key, depth):
            return "", f"has the key {_shown(key)}, which {found[1]}"
        if found := _flaw(codec, member, depth):
            return f"[{_shown(key)}]{found[0]}", found[1]
    return None


def _shown(key: Any) -> str:
    return "..." if is_secret.get() else f"{key!r:.60}"


def _is_unicode(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True
