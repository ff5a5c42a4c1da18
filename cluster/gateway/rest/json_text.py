"""Strict JSON: each name once, finite numbers, whole characters, and a bounded depth.

`json.loads` needs up to 40 times the size of a text, and holds the loop until it is done. So a long
text goes to its scanner window by window, and payloads never become objects as a whole: they are
written again, compactly, as they are read.

`msgspec.Raw` would skip over a payload much faster, but cannot replace this:

- It accepts a name twice, `1e999`, invalid UTF-8 and any depth up to the recursion limit.
- It keeps the client's spelling of numbers and escapes, which would change the stored bytes, and
  with them the fingerprints of long submits that have an idempotency key.
- It cannot pause, so a body of 15 MB would keep all other clients waiting for about 0.2 s.
"""

from __future__ import annotations

import base64
import codecs
import json
import math
import re
from collections.abc import Callable, Container, Iterable, Iterator
from typing import Any

from taskq.limits import FRAME_SIZE_MAX
from taskq.primitives.slices import Steps

# Arrays and objects inside each other, in a payload, a result or a value of a map.
DEPTH_MAX = 200
# Values outside of payloads, and names in the objects of a payload that are not closed yet.
VALUE_COUNT_MAX = 200_000
# Characters that the scanner gets at once. The longest integer that Python reads has 4,300.
WINDOW_SIZE = 4608
BASE64_SUFFIX = "_base64"

_SHORT_SIZE = 8192
# A value takes as much memory as so many bytes of text may. So many are charged together.
_VALUE_SIZE = 16
_CHARGE_COUNT = 256
_TOO_DEEP = f"nested more than {DEPTH_MAX} levels deep"
_SPACE = re.compile(r"[ \t\n\r]*")
# Of a string, as much as can be read without what follows: no half of an escape or of a pair.
_CHARACTERS = re.compile(
    r'(?:[^"\\]+|\\[^u]|\\u(?![dD][89abAB])\w{4}|\\u[dD][89abAB]\w\w\\u\w{4})*', re.ASCII
)
_ENDINGS = {"{": "},", "[": "],", '"': '",'}
_AS_SQUARE = bytes.maketrans(b"{}", b"[]")
_NO_BRACKETS = bytes(set(range(256)) - set(b"[]{}"))
_INCOMPLETE = object()


class TooLarge(ValueError):
    """A text that is valid so far, and would take too much memory."""


class Written(bytes):
    """A value as compact JSON."""

    __slots__ = ()


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError("an object has the same name twice")
    return found


def _no_number(text: str) -> Any:
    raise ValueError(f"{text} is not a valid JSON number")


def _finite(text: str) -> float:
    number = float(text)
    if not math.isfinite(number):
        raise ValueError("a number is too large")
    return number


_decoder = json.JSONDecoder(
    object_pairs_hook=_object, parse_constant=_no_number, parse_float=_finite
)
_encode = json.JSONEncoder(
    ensure_ascii=False, separators=(",", ":"), allow_nan=False, check_circular=False
).encode


def write_json(value: Any) -> bytes:
    """A value as the functions of an app read it. Raises ValueError."""
    try:
        return _encode(value).encode()
    except UnicodeEncodeError:
        raise ValueError("a string contains a lone surrogate") from None


def is_short(data: bytes) -> bool:
    """Whether a text may be read at once."""
    return len(data) <= _SHORT_SIZE and data.count(b"[") + data.count(b"{") <= DEPTH_MAX


def read_json(data: bytes) -> Any:
    """The value of a short text in UTF-8. Raises ValueError."""
    try:
        text = data.decode("utf-8")
        value = _decoder.decode(text)
    except json.JSONDecodeError as error:
        raise ValueError(f"not JSON: {error}") from None
    except UnicodeDecodeError:
        raise ValueError("not UTF-8") from None
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None
    _check_depth(data, DEPTH_MAX)
    if "\\u" in text:
        write_json(value)
    return value


def text_of(parts: Iterable[bytes], charset: str) -> Iterator[str]:
    """The text in short pieces. Raises ValueError."""
    try:
        yield from codecs.iterdecode(windows_of(parts), charset)
    except UnicodeError:
        raise ValueError(f"not {charset.removesuffix('-sig').upper()}") from None


def windows_of(parts: Iterable[bytes]) -> Iterator[bytes]:
    """The same bytes, in pieces of at most `WINDOW_SIZE`."""
    for part in parts:
        for at in range(0, len(part), WINDOW_SIZE):
            yield part[at : at + WINDOW_SIZE]


def _check_depth(written: bytes, depth_max: int) -> None:
    if written.count(b"[") + written.count(b"{") <= depth_max:
        return
    outside = written.replace(b"\\\\", b"").replace(b'\\"', b"").split(b'"')[::2]
    brackets = b"".join(outside).translate(_AS_SQUARE, _NO_BRACKETS)
    for _ in range(depth_max):
        brackets = brackets.replace(b"[]", b"")  # the innermost level
        if not brackets:
            return
    if brackets:
        raise ValueError(_TOO_DEEP)


class JsonParser:
    """Reads one text that comes in short `pieces`. Its methods raise ValueError. `charge` hears
    by how many bytes the text should count as longer, for values that became objects."""

    def __init__(self, pieces: Iterator[str], charge: Callable[[int], None] | None = None) -> None:
        self._charge = charge
        self._charged_count = 0
        self._pieces = pieces
        self._text = ""
        self._at = 0
        self._passed = 0  # characters before `_text`
        self._value_count = 0
        self._out = bytearray()
        self._written_size = 0

    def document(self, contents: Container[str]) -> Steps[Any]:
        """The value of a request. A property that `contents` names, of the request or of one of
        its records, comes as `Written`. With the suffix `_base64` it comes as bytes."""
        value = yield from self._value(contents, 0)
        yield from self._end()
        return value

    def content(self) -> Steps[Written]:
        """The value of a payload, which may be an object around `args` and `kwargs`."""
        written = yield from self._content(DEPTH_MAX + 1)
        yield from self._end()
        return written

    # --- the window -------------------------------------------------------------------------------

    def _fill(self) -> bool:
        """Reads until a window is ahead. False if the text ends before."""
        while len(self._text) - self._at < WINDOW_SIZE:
            piece = next(self._pieces, None)
            if piece is None:
                return False
            self._passed += self._at
            self._text, self._at = self._text[self._at :] + piece, 0
        return True

    def _peek(self) -> Steps[str]:
        """The next character that is no white space; empty at the end."""
        while True:
            has_more = self._fill()
            self._at = _SPACE.match(self._text, self._at).end()  # type: ignore[union-attr]
            if not has_more or len(self._text) - self._at >= WINDOW_SIZE:
                return self._text[self._at : self._at + 1]
            yield

    def _take(self, allowed: str) -> Steps[str]:
        found = yield from self._peek()
        if not found or found not in allowed:
            raise self._invalid(f"expected {' or '.join(map(repr, allowed))}")
        self._at += 1
        return found

    def _end(self) -> Steps[None]:
        if (yield from self._peek()):
            raise self._invalid("extra data")

    def _invalid(self, why: str) -> ValueError:
        return ValueError(f"not JSON: {why} at character {self._passed + self._at}")

    def _count(self, count: int) -> None:
        self._value_count += count
        if self._value_count > VALUE_COUNT_MAX:
            raise TooLarge(f"has more than {VALUE_COUNT_MAX} fields")
        if self._charge is not None and self._value_count >= self._charged_count + _CHARGE_COUNT:
            self._charge((self._value_count - self._charged_count) * _VALUE_SIZE)
            self._charged_count = self._value_count

    def _scan(self) -> Any:
        """The next value, or `_INCOMPLETE` for a string, array or object that is too long or
        invalid. Reading it piece by piece tells which."""
        try:
            value, end = _decoder.raw_decode(self._text, self._at)
        except RecursionError:
            raise ValueError(_TOO_DEEP) from None
        except json.JSONDecodeError:
            if self._text.startswith(('"', "[", "{"), self._at):
                return _INCOMPLETE
            raise self._invalid("expected a value") from None
        if isinstance(value, int | float) and end - self._at >= WINDOW_SIZE - 2:
            raise ValueError("a number is too long")
        self._at = end
        return value

    def _string_pieces(self) -> Iterator[str]:
        """Of the string that begins here."""
        self._at += 1
        while True:
            self._fill()
            rest = self._text[self._at :]
            if "\\" in rest:
                rest = _CHARACTERS.match(rest)[0]  # type: ignore[index]
            try:
                piece, end = _decoder.raw_decode(f'"{rest}"')
            except json.JSONDecodeError as error:
                self._at += error.pos - 1
                raise self._invalid("invalid character in a string") from None
            self._at += end - 2
            yield piece
            if self._text.startswith('"', self._at):
                self._at += 1
                return
            if not rest:
                raise self._invalid("unterminated string, invalid escape or lone surrogate")

    def _string(self) -> Steps[str]:
        value: Any = self._scan()
        if value is not _INCOMPLETE:
            write_json(value)
            return str(value)
        pieces = []
        for piece in self._string_pieces():
            write_json(piece)
            pieces.append(piece)
            yield
        return "".join(pieces)

    def _name(self, known: Container[str]) -> Steps[str]:
        if (yield from self._peek()) != '"':
            raise self._invalid("expected a name in double quotes")
        name = yield from self._string()
        if name in known:
            raise ValueError("an object has the same name twice")
        yield from self._take(":")
        return name

    def _open(self, closing: str) -> Steps[bool]:
        """Enters an array or object. False if it is empty."""
        self._at += 1
        is_empty = (yield from self._peek()) == closing
        self._at += is_empty
        return not is_empty

    # --- values that become objects ---------------------------------------------------------------

    def _value(self, contents: Container[str], depth: int) -> Steps[Any]:
        self._count(1)
        if depth > DEPTH_MAX:
            raise ValueError(_TOO_DEEP)
        first = yield from self._peek()
        if first == "{":
            return (yield from self._properties(contents, depth))
        if first != "[":
            return (yield from self._string()) if first == '"' else self._scan()
        items = []
        more = yield from self._open("]")
        while more:
            items.append((yield from self._value(contents, depth + 1)))
            yield
            more = (yield from self._take(",]")) == ","
        return items

    def _properties(self, contents: Container[str], depth: int) -> Steps[dict[str, Any]]:
        found: dict[str, Any] = {}
        more = yield from self._open("}")
        while more:
            name = yield from self._name(found)
            first = yield from self._peek()
            is_field = depth in (0, 2) and name.removesuffix(BASE64_SUFFIX) in contents
            if is_field and name in contents and first != "n":
                found[name] = yield from self._content(DEPTH_MAX)
            elif is_field and first == '"':
                found[name] = yield from self._base64(name)
            else:
                # `start` is a record, like those in a list; other objects here are maps.
                inner = 2 if (depth, name) == (0, "start") else depth + 1
                found[name] = yield from self._value(contents, inner)
            yield
            more = (yield from self._take(",}")) == ","
        return found

    def _base64(self, name: str) -> Steps[bytes]:
        parts, rest = [], ""
        for piece in self._string_pieces():
            # Only the last group may have padding.
            rest += piece
            whole = max(len(rest) - 1, 0) // 4 * 4
            parts.append(read_base64(name, rest[:whole].replace("=", "?")))
            rest = rest[whole:]
            yield
        return b"".join([*parts, read_base64(name, rest)])

    # --- values that stay text --------------------------------------------------------------------

    def _content(self, depth_max: int) -> Steps[Written]:
        yield from self._copy(depth_max)
        written, self._out = Written(self._out), bytearray()
        return written

    def _write(self, data: bytes) -> None:
        self._out += data
        self._written_size += len(data)
        if self._written_size > FRAME_SIZE_MAX:
            raise TooLarge(f"its payloads or results are larger than {FRAME_SIZE_MAX} bytes")

    def _copy(self, depth_max: int) -> Steps[None]:
        first = yield from self._peek()
        value = self._scan()
        yield
        if value is not _INCOMPLETE:
            self._write(_checked(value, depth_max))
        elif first == '"':
            self._write(b'"')
            for piece in self._string_pieces():
                self._write(write_json(piece)[1:-1])
                yield
            self._write(b'"')
        elif not depth_max:
            raise ValueError(_TOO_DEEP)
        else:
            yield from self._copy_members(first, depth_max)

    def _copy_members(self, opening: str, depth_max: int) -> Steps[None]:
        closing = "]" if opening == "[" else "}"
        names: set[str] = set()
        self._write(opening.encode())
        more = yield from self._open(closing)
        one_by_one = 0  # until this character
        while more:
            if self._passed + self._at >= one_by_one:
                if self._copy_run(opening, closing, names, depth_max):
                    yield
                    continue
                one_by_one = self._passed + self._at + WINDOW_SIZE
            if opening == "{":
                name = yield from self._name(names)
                names.add(name)
                self._count(1)
                self._write(write_json(name) + b":")
            yield from self._copy(depth_max - 1)
            if more := (yield from self._take("," + closing)) == ",":
                self._write(b",")
        self._count(-len(names))
        self._write(closing.encode())

    def _copy_run(self, opening: str, closing: str, names: set[str], depth_max: int) -> bool:
        """Copies the members up to the last comma of the window, if that stands between two of
        them. This is much faster than one by one."""
        self._fill()
        # The items of an array are mostly of one type, so they end as the first one would.
        first = self._text[self._at : self._at + 2].lstrip()[:1]
        ending = _ENDINGS.get(first, ",") if opening == "[" else ","
        cut = self._text.rfind(ending, self._at, self._at + WINDOW_SIZE)
        cut += len(ending) - 1 if cut >= 0 else 0
        try:
            run = _decoder.decode(opening + self._text[self._at : max(cut, 0)] + closing)
        except (json.JSONDecodeError, RecursionError):
            return False
        if not run or (opening == "{" and not names.isdisjoint(run)):
            return False
        if opening == "{":
            names.update(run)
            self._count(len(run))
        self._write(_checked(run, depth_max)[1:-1] + b",")
        self._at = cut + 1
        return True


def _checked(value: Any, depth_max: int) -> bytes:
    try:
        written = write_json(value)
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None
    _check_depth(written, depth_max)
    return written


def read_base64(name: str, text: Any) -> bytes:
    """The bytes of the property `name`. Raises ValueError."""
    try:
        return base64.b64decode(text, validate=True)
    except (TypeError, ValueError):
        raise ValueError(f"{name}: must be base64") from None
