"""Encodes arguments and results as JSON or msgpack, and decodes them. Pickle is never used.

- JSON supports None, bool, int, finite floats, str, lists, tuples and dicts with string keys.
- msgpack also supports all floats, bytes, and dicts with int or bytes keys. Its integers are
  limited to 64 bits.

Tuples are decoded as lists. `Codec.flaw` finds unsupported values, so that callers can reject them
with a precise error. Without that check, `json` would silently turn the key 1 into "1".

The notes on a value (see `notes.py`) are stored where an ordinary parser skips them:

- In JSON, they follow the document as whitespace.
- In msgpack, only a payload has such a place. Its first key appears twice, and the notes are the
  first value, which the second replaces.
"""

import json
import math
from collections import deque
from collections.abc import Callable, Set, ValuesView
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

import msgpack

from taskq.typed import notes
from taskq.typed.misfits import (
    HAS_STAND_INS,
    IS_INCOMPLETE,
    MARK,
    NEEDS_ANNOTATION,
    SILENT_FLAGS,
    is_marked,
)
from taskq.typed.multidicts import refuse_repeated_keys
from taskq.typed.placeholder import Placeholder
from taskq.typed.shape import Mismatch, is_secret, old_conversions
from taskq.typed.unset import UNSET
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
# Every codec supports the integers below this size.
_INT_SAFE = 1 << 63
# An unknown codec name is quoted in the error only up to this length. A longer text may be an
# encryption key that was passed by mistake.
_NAME_LENGTH_MAX = 20
# A result that does not match its return annotation may be "marked": it is wrapped in the list
# `[MARK, data, flags]` (see `misfits.py`). In JSON, that list is written as just `data`, followed
# by the whitespace `_JSON_MARKS[flags]`. So an ordinary JSON parser sees only the data.
# Each mark alternates between tabs and spaces, as no indentation does.
_JSON_MARKS = {
    0: b"\t \t  ",
    1: b"\t \t \t",
    2: b"\t \t\t ",
    3: b"\t \t\t\t",
    NEEDS_ANNOTATION: b" \t \t\t \t\t   ",
    IS_INCOMPLETE: b" \t \t\t \t\t  \t",
    HAS_STAND_INS: b" \t \t\t \t\t \t ",
}
_JSON_FLAGS = {mark: flags for flags, mark in _JSON_MARKS.items()}
# The notes of a JSON document have a space for each 0 bit and a tab for each 1, and this ending.
_JSON_NOTES_END = b" \t  \t\t\t\t\t\t"
_JSON_HIDDEN_ENDS = (_JSON_NOTES_END, *(_JSON_MARKS[flags] for flags in SILENT_FLAGS))
_BITS_TO_WHITESPACE = bytes.maketrans(b"01", b" \t")
_WHITESPACE_TO_BITS = bytes.maketrans(b" \t", b"01")
# How a msgpack payload with notes begins: its number of entries, its first key, and "bin 32".
_MSGPACK_NOTES_STARTS = (b"\x82\xa4args\xc6", b"\x83\xa4args\xc6", b"\x82\xa6kwargs\xc6")
# How a marked result begins in msgpack.
_MSGPACK_MARK_START = b"\x93" + msgpack.packb(MARK)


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

    def encode_payload(self, body: Any) -> bytes:
        """Encodes a payload. It keeps its notes if it is JSON, or a dict of `args` and `kwargs`."""
        packed = self.encode(body)
        if self is JSON:
            return _with_json_notes(packed, body)
        is_call = isinstance(body, dict) and body.keys() <= {"args", "kwargs"}
        if not (is_call and _needs_notes(body)):
            return packed
        packed_notes = notes.pack(body)
        key = self.encode(next(iter(body)))
        entry = key + b"\xc6" + len(packed_notes).to_bytes(4) + packed_notes
        # The first byte of a small map counts its entries.
        return bytes([packed[0] + 1]) + entry + packed[1:]

    def encode_result(self, data: Any) -> bytes:
        """Encodes a result or another single value, with its mark or its notes.

        msgpack drops the notes. `result_flaw` tells whether a value would lose its type.
        """
        if self is not JSON:
            return self.encode(data)
        # The identity check distinguishes a real mark from an equal string that a task returned.
        if is_marked(data) and data[0] is MARK:
            _, result, flags = data
            return self.encode(result) + _JSON_MARKS[flags]
        return _with_json_notes(self.encode(data), data)

    def has_notes(self, packed: bytes) -> bool:
        """Returns whether encoded data has notes that its reader should apply."""
        if self is JSON:
            return packed.endswith(_JSON_NOTES_END) and not old_conversions.get()
        return packed.startswith(_MSGPACK_NOTES_STARTS) and not old_conversions.get()

    def decode_noted(self, packed: bytes) -> Any:
        """Decodes data together with its notes. Raises ValueError for invalid bytes."""
        data = self.decode(packed)
        if not self.has_notes(packed):
            return data
        if self is JSON:
            whitespace = _whitespace_after(packed).removesuffix(_JSON_NOTES_END)
            number = int(whitespace.translate(_WHITESPACE_TO_BITS), 2)
            return notes.attach(data, number.to_bytes((len(whitespace) + 7) // 8))
        return notes.attach(data, packed[_msgpack_notes(packed)])

    def decode_result(self, packed: bytes) -> Any:
        """Decodes a result with its mark or notes, for callers that apply the return annotation."""
        if self is not JSON:
            return _unpack_msgpack(packed)
        if not packed.endswith((b" ", b"\t")):
            return self.decode(packed)
        data = self.decode_noted(packed)
        flags = _JSON_FLAGS.get(_whitespace_after(packed))
        return data if flags is None else [MARK, data, flags]

    def result_flaw(self, data: object, where: str) -> str:
        """Does the same as `flaw` for the data that is passed to `encode_result`."""
        flaw = self.flaw(data, where)
        if flaw or self is JSON or not _needs_notes(data):
            return flaw
        if any(note.kind and note != UNSET for note in notes.positions_of_notes(data)):
            return f"{where} has a date, decimal or key that needs an annotation with msgpack"
        return ""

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


def _whitespace_after(packed: bytes) -> bytes:
    return packed[len(packed.rstrip(b" \t")) :]


def _needs_notes(data: object) -> bool:
    return notes.has_notes(data) and not old_conversions.get()


def _with_json_notes(packed: bytes, data: object) -> bytes:
    """Appends the notes of `data`, if it has any, to its JSON."""
    if not _needs_notes(data):
        return packed
    # The notes are a msgpack array, whose first bit is 1. So no leading zeros are lost.
    bits = f"{int.from_bytes(notes.pack(data)):b}".encode()
    return packed + bits.translate(_BITS_TO_WHITESPACE) + _JSON_NOTES_END


def _msgpack_notes(packed: bytes) -> slice:
    """Returns the position of the notes in a msgpack payload that has some."""
    start = packed.index(b"\xc6") + 5
    return slice(start, start + int.from_bytes(packed[start - 4 : start]))


def _write_msgpack(value: object) -> bytes:
    try:
        packed: bytes = msgpack.packb(value)
    except OverflowError as error:
        raise ValueError(str(error)) from error
    return packed


def _read_msgpack(packed: bytes) -> Any:
    """Decodes msgpack without the marks that concern only the readers of `decode_result`."""
    return _unpack_msgpack(bare(packed) if packed.startswith(_MSGPACK_MARK_START) else packed)


def _unpack_msgpack(data: bytes) -> Any:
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


def bare(packed: bytes) -> bytes:
    """Returns a payload, result or value for display, without its notes and silent marks."""
    if packed.endswith(_JSON_HIDDEN_ENDS):
        with suppress(ValueError):
            JSON.decode(packed)  # Raw bytes or msgpack may end in the same way by chance.
            return packed.rstrip(b" \t")
    if packed.startswith(_MSGPACK_NOTES_STARTS):
        return bytes([packed[0] - 1]) + packed[_msgpack_notes(packed).stop :]
    if packed.startswith(_MSGPACK_MARK_START):
        for flags in map(msgpack.packb, SILENT_FLAGS):
            if packed.endswith(flags):
                return packed[len(_MSGPACK_MARK_START) : -len(flags)]
    return packed


def may_be_whole(beginning: bytes, size: int) -> bool:
    """Returns whether the beginning of `size` encoded bytes may lack only some of their notes."""
    return len(beginning) == size or beginning.endswith((b" ", b"\t"))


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
    if type(value) is int and -_INT_SAFE < value < _INT_SAFE:
        return None
    if type(value) is dict and depth < DEPTH_MAX:
        return _flaw_of_container(codec, value, depth + 1)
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
        try:
            refuse_repeated_keys(value)
        except Mismatch as mismatch:
            return _Flaw(mismatch.problem)
        return _flaw_of_container(codec, value, depth + 1)
    if isinstance(value, bytes):
        return None if codec is MSGPACK else _Flaw('is bytes, which need codec="msgpack"')
    name = type(value).__name__
    article = "an" if name[:1].lower() in "aeio" else "a"  # "u" is omitted: "a UUID", "a User"
    is_collection = isinstance(value, Set | deque | range | ValuesView)
    remedy = "convert it to a list" if is_collection else "send its id or other plain data"
    problem = f"is {article} {name}, which {codec.name} cannot carry; {remedy}"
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
            if type(member) is str and member.isascii():
                continue
            if flaw := _find_flaw(codec, member, depth):
                return _Flaw(flaw.problem, path=f"[{index}]{flaw.path}")
        return None
    for key, member in value.items():
        is_ascii_key = isinstance(key, str) and key.isascii()
        if not is_ascii_key and (flaw := _flaw_of_key(codec, key)):
            return flaw
        if member is None or (isinstance(member, str) and member.isascii()):
            continue
        if flaw := _find_flaw(codec, member, depth):
            return _Flaw(flaw.problem, path=f"[{_key_text(key)}]{flaw.path}")
    return None


def _flaw_of_key(codec: Codec, key: object) -> _Flaw | None:
    if not isinstance(key, codec.key_types) or isinstance(key, bool):
        kind = type(key).__name__
        return _Flaw(f"has the key {_key_text(key)} ({kind}), which {codec.name} cannot carry")
    if flaw := _find_flaw(codec, key, depth=0):
        return _Flaw(f"has the key {_key_text(key)}, which {flaw.problem}")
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
