"""Encodes arguments and results as JSON or msgpack, and decodes them. Pickle is never used.

- JSON supports None, bool, int, finite floats, str, lists, tuples and dicts with string keys.
- msgpack also supports all floats, bytes, and dicts with int or bytes keys. Its integers are
  limited to 64 bits.

Tuples are decoded as lists. `Codec.flaw` finds unsupported values, so that callers can reject them
with a precise error. Without that check, `json` would silently turn the key 1 into "1".
"""

import json
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

import msgpack

from taskq.typed.misfits import MARK, is_marked
from taskq.typed.placeholder import Placeholder
from taskq.typed.shape import Mismatch, is_secret
from taskq.typed.untyped import UNTYPED

CONTENT_TYPE_HEADER = "content-type"
CONTENT_TYPE_JSON = "application/json"
CONTENT_TYPE_MSGPACK = "application/msgpack"
# The deepest nesting of a value. Deeper values could exceed the recursion limit of Python or of
# msgpack, in the sender or in the receiver.
DEPTH_MAX = 100
# Python refuses to convert an integer of more than 4,300 digits to or from a string. This many bits
# are about 4,200 digits.
INT_BITS_MAX = 14_000
# An unknown codec name is quoted in the error only up to this length. A longer text may be an
# encryption key that was passed by mistake.
_NAME_LENGTH_MAX = 20
# A result that does not match its return annotation may be "marked": it is wrapped in the list
# `[MARK, data, flags]`, where `flags` is 0 to 3 (see `misfits.py`). In JSON, that list is written
# as just `data`, followed by the whitespace `_JSON_MARKS[flags]`. So an ordinary JSON parser sees
# only the data.
_JSON_MARKS = (b"\t \t  ", b"\t \t \t", b"\t \t\t ", b"\t \t\t\t")
_JSON_MARK_SIZE = len(_JSON_MARKS[0])


@dataclass(frozen=True, slots=True)
class Codec:
    """A serialization format: JSON or msgpack."""

    name: str
    content_type: str
    # The types that are allowed as dict keys.
    key_types: tuple[type, ...]
    # Raises TypeError or ValueError for an unsupported value.
    encode: Callable[[Any], bytes]
    # Raises ValueError for invalid bytes.
    decode: Callable[[bytes], Any]

    def encode_result(self, data: Any) -> bytes:
        """Encodes the output of `CallShape.write_result`, which may be marked."""
        # The identity check distinguishes a real mark from an equal string that a task returned.
        if self is JSON and is_marked(data) and data[0] is MARK:
            _, result, flags = data
            return self.encode(result) + _JSON_MARKS[flags]
        return self.encode(data)

    def decode_result(self, packed: bytes) -> Any:
        """Decodes a result and restores its mark, for callers that apply the return annotation."""
        data = self.decode(packed)
        suffix = packed[-_JSON_MARK_SIZE:]
        if self is JSON and suffix in _JSON_MARKS:
            return [MARK, data, _JSON_MARKS.index(suffix)]
        return data

    def flaw(self, value: object, where: str) -> str:
        """Describes the first part of `value` that cannot be encoded. Returns "" if all is valid.

        The description begins with `where`, which names the value, for example an argument. A
        `Placeholder` stands for a value that is not known yet. It passes this check, but must be
        replaced before `encode` is called.
        """
        flaw = _find_flaw(self, value, depth=0)
        if flaw is None:
            return ""
        return f"{where}{flaw.path} {flaw.problem}"


_json_text = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode
_json_value = json.JSONDecoder().decode


def _write_json(value: object) -> bytes:
    if type(value) is int:
        # The `json` module has a fast path for a single string, but none for an integer.
        return repr(value).encode()
    return _json_text(value).encode()


def _read_json(data: bytes) -> Any:
    """Works like `json.loads`, but tries UTF-8 before it detects the encoding."""
    if type(data) is bytes:
        try:
            return _json_value(data.decode())
        except ValueError:
            pass  # `json.loads` accepts other encodings, or raises its usual error.
    return json.loads(data)


def _write_msgpack(value: object) -> bytes:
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


JSON = Codec("json", CONTENT_TYPE_JSON, (str,), _write_json, _read_json)
MSGPACK = Codec("msgpack", CONTENT_TYPE_MSGPACK, (str, int, bytes), _write_msgpack, _read_msgpack)
CODECS = {codec.name: codec for codec in (JSON, MSGPACK)}
_BY_CONTENT_TYPE = {codec.content_type: codec for codec in (JSON, MSGPACK)}


def codec_named(name: object) -> Codec:
    """Returns the codec for a value of the `codec` option. Raises ValueError if it is unknown."""
    if isinstance(name, str) and name in CODECS:
        return CODECS[name]
    if isinstance(name, str) and len(name) <= _NAME_LENGTH_MAX:
        description = repr(name)
        advice = ""
    else:
        description = f"this {type(name).__name__}"
        advice = "; to encrypt, write App(codec=taskq.Encrypted([key]))"
    raise ValueError(f"codec: must be one of {', '.join(CODECS)}, not {description}{advice}")


def codec_of(content_type: str | None) -> Codec | None:
    """Returns the codec for a content type, or None if the type is not supported.

    Letter case and parameters such as `charset` are ignored. A missing content type means JSON.
    """
    if content_type is None:
        return JSON
    exact_match = _BY_CONTENT_TYPE.get(content_type)
    return exact_match or _BY_CONTENT_TYPE.get(content_type.partition(";")[0].strip().lower())


def json_data(value: object, where: str) -> Any:
    """Converts an unannotated value to data that JSON can encode.

    Raises TypeError if that is impossible. The message begins with `where`, which names the value.
    """
    try:
        data = UNTYPED.write(value)
    except Mismatch:
        data = value  # The check below reports what is wrong with the value.
    if flaw := JSON.flaw(data, where):
        raise TypeError(flaw)
    return data


class _Flaw(NamedTuple):
    """A part of a value that a codec cannot encode."""

    problem: str
    # The location of the part, such as "[2]['name']". It is empty for the value itself.
    path: str = ""


def _find_flaw(codec: Codec, value: object, depth: int) -> _Flaw | None:
    """Returns the first flaw in a value that is nested `depth` levels deep, or None."""
    if value is None or value is True or value is False:
        return None
    if isinstance(value, str):
        is_valid = value.isascii() or _is_unicode(value)
        return None if is_valid else _Flaw("contains a lone surrogate")
    if isinstance(value, int):
        return _flaw_of_int(codec, value)
    if isinstance(value, float):
        if codec is JSON and not math.isfinite(value):
            return _Flaw(f'is {value}, which json cannot carry; use codec="msgpack"')
        return None
    if isinstance(value, list | tuple | dict):
        if depth == DEPTH_MAX:
            return _Flaw(f"is nested more than {DEPTH_MAX} deep (or contains itself)")
        return _flaw_of_container(codec, value, depth + 1)
    if isinstance(value, bytes):
        return None if codec is MSGPACK else _Flaw('is bytes, which need codec="msgpack"')
    name = type(value).__name__
    article = "an" if name[:1].lower() in "aeio" else "a"  # "u" is omitted: "a UUID", "a User"
    problem = f"is {article} {name}, which {codec.name} cannot carry"
    return None if isinstance(value, Placeholder) else _Flaw(problem)


def _flaw_of_int(codec: Codec, value: int) -> _Flaw | None:
    if codec is MSGPACK and not -(1 << 63) <= value < (1 << 64):
        return _Flaw("is an int beyond 64 bits, which msgpack cannot carry")
    if value.bit_length() > INT_BITS_MAX:
        return _Flaw(
            f"is an int of {value.bit_length()} bits, at most {INT_BITS_MAX} can be carried"
        )
    return None


def _flaw_of_container(
    codec: Codec, value: list[Any] | tuple[Any, ...] | dict[Any, Any], depth: int
) -> _Flaw | None:
    if not isinstance(value, dict):
        for index, member in enumerate(value):
            if flaw := _find_flaw(codec, member, depth):
                return _Flaw(flaw.problem, path=f"[{index}]{flaw.path}")
        return None
    for key, member in value.items():
        if not isinstance(key, codec.key_types) or isinstance(key, bool):
            kind = type(key).__name__
            return _Flaw(f"has the key {_key_text(key)} ({kind}), which {codec.name} cannot carry")
        if flaw := _find_flaw(codec, key, depth):
            return _Flaw(f"has the key {_key_text(key)}, which {flaw.problem}")
        if flaw := _find_flaw(codec, member, depth):
            return _Flaw(flaw.problem, path=f"[{_key_text(key)}]{flaw.path}")
    return None


def _key_text(key: object) -> str:
    """Formats a dict key for an error message. The keys of a secret value are hidden."""
    return "..." if is_secret.get() else f"{key!r:.60}"


def _is_unicode(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True
