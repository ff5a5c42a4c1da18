"""Parses and writes strict JSON for the REST API, with bounded memory and without long pauses.

Strict means that names are unique, numbers are finite, strings have no lone surrogates, and nesting
is limited.

`json.loads` needs up to 40 times as much memory as its input, and blocks the event loop until it is
done. `JsonParser` therefore feeds a long text to the standard decoder in short windows. A task's
payload inside that text is never turned into Python objects as a whole, but is copied as compact
JSON. The parser's methods return `Steps`, which are generators that yield wherever they may pause.

`msgspec.Raw` would skip over a payload much faster, but cannot replace this parser:

- It accepts duplicate names, `1e999`, invalid UTF-8 and any depth up to the recursion limit.
- It keeps the client's spelling of numbers and escapes. That would change the stored bytes, and the
  fingerprints by which repeated submissions are recognized.
- It cannot pause, so a body of 15 MB would keep all other clients waiting for about 0.2 s.
"""

import base64
import codecs
import json
import math
import re
from collections.abc import Callable, Container, Iterable, Iterator
from typing import Any, NoReturn

from taskq.limits import FRAME_SIZE_MAX
from taskq.primitives.slices import Steps

# How deeply arrays and objects may be nested in a payload, a result or a stored value.
DEPTH_MAX = 200
# The maximum number of values that the parser keeps in memory. Outside of payloads, every value
# counts. Inside a payload, only property names count. They are kept until the end of their object,
# to detect duplicates.
VALUE_COUNT_MAX = 200_000
# How many characters the decoder sees at a time. A window must fit the longest integer that Python
# parses, which has 4,300 digits.
WINDOW_SIZE = 4608
BASE64_SUFFIX = "_base64"

# A text up to this many bytes may be parsed in one go.
_SHORT_SIZE = 8192
# The parser reports ("charges") its memory use to its caller. Each value counts as this many bytes.
_VALUE_SIZE = 16
# Values are charged in groups of this size.
_CHARGE_COUNT = 256
_TOO_DEEP = f"nested more than {DEPTH_MAX} levels deep"
_SPACE = re.compile(r"[ \t\n\r]*")
# Matches the longest prefix of a string's contents that can be decoded by itself. The match never
# ends inside an escape or a surrogate pair.
_CHARACTERS = re.compile(
    r'(?:[^"\\]+|\\[^u]|\\u(?![dD][89abAB])\w{4}|\\u[dD][89abAB]\w\w\\u\w{4})*', re.ASCII
)
# The first character of an array item -> the text that usually ends such an item.
_ENDINGS = {"{": "},", "[": "],", '"': '",'}
# Tables for `bytes.translate`: turn braces into square brackets, and delete all other bytes.
_AS_SQUARE = bytes.maketrans(b"{}", b"[]")
_ALL_BUT_BRACKETS = bytes(set(range(256)) - set(b"[]{}"))
# `_scan` returns this for a value that it cannot decode from the current window.
_INCOMPLETE = object()
# A record is an object in a request that may have its own payload. This is its nesting depth, as in
# {"tasks": [RECORD]}.
_RECORD_DEPTH = 2


class TooLarge(ValueError):
    """Raised when a text is valid so far, but would take too much memory."""


class Written(bytes):
    """A value that has been validated, and is kept as compact JSON text."""

    __slots__ = ()


def _object(pairs: list[tuple[str, object]]) -> dict[str, object]:
    properties = dict(pairs)
    if len(properties) < len(pairs):
        raise ValueError("an object has the same name twice")
    return properties


def _refuse_constant(text: str) -> NoReturn:
    raise ValueError(f"{text} is not a valid JSON number")


def _finite(text: str) -> float:
    number = float(text)
    if not math.isfinite(number):
        raise ValueError("a number is too large")
    return number


_decoder = json.JSONDecoder(
    object_pairs_hook=_object, parse_constant=_refuse_constant, parse_float=_finite
)
_encode = json.JSONEncoder(
    ensure_ascii=False, separators=(",", ":"), allow_nan=False, check_circular=False
).encode


def write_json(value: object) -> bytes:
    """Encodes a value as compact JSON in UTF-8.

    Raises ValueError for a lone surrogate or a number that is not finite.
    """
    try:
        return _encode(value).encode()
    except UnicodeEncodeError:
        raise ValueError("a string contains a lone surrogate") from None


def is_short(data: bytes) -> bool:
    """Returns whether a text is small and shallow enough for `read_json`."""
    return len(data) <= _SHORT_SIZE and data.count(b"[") + data.count(b"{") <= DEPTH_MAX


def read_json(data: bytes) -> Any:
    """Parses a short UTF-8 text in one go.

    Raises ValueError if it is not strict JSON.
    """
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
        write_json(value)  # raises for a lone surrogate
    return value


def text_of(parts: Iterable[bytes], charset: str) -> Iterator[str]:
    """Decodes the parts of a body, and yields the text in short pieces.

    Raises ValueError if the bytes are not valid in `charset`.
    """
    try:
        yield from codecs.iterdecode(windows_of(parts), charset)
    except UnicodeError:
        raise ValueError(f"not {charset.removesuffix('-sig').upper()}") from None


def windows_of(parts: Iterable[bytes]) -> Iterator[bytes]:
    """Yields the bytes of `parts` in pieces of at most `WINDOW_SIZE`."""
    for part in parts:
        for offset in range(0, len(part), WINDOW_SIZE):
            yield part[offset : offset + WINDOW_SIZE]


def _check_depth(written: bytes, depth_max: int) -> None:
    """Raises ValueError if a valid JSON text is nested more than `depth_max` levels deep."""
    if written.count(b"[") + written.count(b"{") <= depth_max:
        return
    # Reduce the text to the brackets that are outside of strings.
    without_escapes = written.replace(b"\\\\", b"").replace(b'\\"', b"")
    outside_strings = without_escapes.split(b'"')[::2]  # every other part is inside a string
    brackets = b"".join(outside_strings).translate(_AS_SQUARE, _ALL_BUT_BRACKETS)
    for _ in range(depth_max):
        brackets = brackets.replace(b"[]", b"")  # removes the innermost level
        if not brackets:
            return
    if brackets:
        raise ValueError(_TOO_DEEP)


class JsonParser:
    """Parses one JSON text that arrives in short `pieces`.

    `charge` is called with the estimated additional bytes that the parsed values occupy. All
    methods raise ValueError for invalid input.
    """

    def __init__(self, pieces: Iterator[str], charge: Callable[[int], None] | None = None) -> None:
        self._charge = charge
        self._charged_count = 0  # how many values have been reported to `charge`
        self._pieces = pieces
        self._text = ""  # the buffered part of the input
        self._position = 0  # the index of the next unread character in `_text`
        self._text_start = 0  # how many characters of the input came before `_text`
        self._value_count = 0  # see `VALUE_COUNT_MAX`
        self._output = bytearray()  # the compact JSON of the payload that is being copied
        self._written_size = 0  # the total size of all payloads copied so far

    def document(self, contents: Container[str]) -> Steps[Any]:
        """Parses the text as a request, and returns its value.

        `contents` lists the names of the properties that hold payloads or results. For example, if
        it includes "payload", the value of "payload" is returned as compact JSON (`Written`), and
        the value of "payload_base64" as decoded bytes. This applies to the properties of the
        request itself, and of each record in it, as in {"tasks": [RECORD]}.
        """
        value = yield from self._value(contents, 0)
        yield from self._expect_end()
        return value

    def content(self) -> Steps[Written]:
        """Validates the text as a payload, and returns it as compact JSON.

        One extra level of nesting is allowed, for the object that wraps `args` and `kwargs`.
        """
        written = yield from self._content(DEPTH_MAX + 1)
        yield from self._expect_end()
        return written

    # --- the window -------------------------------------------------------------------------------

    def _fill(self) -> bool:
        """Buffers a full window of unread text, and returns False if the input ends first."""
        while len(self._text) - self._position < WINDOW_SIZE:
            piece = next(self._pieces, None)
            if piece is None:
                return False
            self._text_start += self._position
            self._text = self._text[self._position :] + piece
            self._position = 0
        return True

    def _peek(self) -> Steps[str]:
        """Skips whitespace, and returns the next character without consuming it.

        Returns an empty string at the end of the input.
        """
        while True:
            has_more = self._fill()
            self._position = _SPACE.match(self._text, self._position).end()  # type: ignore[union-attr]
            # Return only with a full window ahead, so that `_scan` never sees half of a number.
            if not has_more or len(self._text) - self._position >= WINDOW_SIZE:
                return self._text[self._position : self._position + 1]
            yield

    def _take(self, allowed: str) -> Steps[str]:
        """Consumes and returns the next character, which must be one of `allowed`."""
        character = yield from self._peek()
        if not character or character not in allowed:
            raise self._invalid(f"expected {' or '.join(map(repr, allowed))}")
        self._position += 1
        return character

    def _expect_end(self) -> Steps[None]:
        if (yield from self._peek()):
            raise self._invalid("extra data")

    def _invalid(self, why: str) -> ValueError:
        return ValueError(f"not JSON: {why} at character {self._text_start + self._position}")

    def _count(self, count: int) -> None:
        """Adds `count` to the number of values in memory, and enforces the limit."""
        self._value_count += count
        if self._value_count > VALUE_COUNT_MAX:
            raise TooLarge(f"has more than {VALUE_COUNT_MAX} fields")
        if self._charge is not None and self._value_count >= self._charged_count + _CHARGE_COUNT:
            self._charge((self._value_count - self._charged_count) * _VALUE_SIZE)
            self._charged_count = self._value_count

    def _scan(self) -> Any:
        """Decodes the next value from the buffered text in one go.

        Returns `_INCOMPLETE` for a string, array or object that is either invalid or longer than
        the buffer. The caller then reads that value piece by piece, which reveals any error.
        """
        try:
            value, end = _decoder.raw_decode(self._text, self._position)
        except RecursionError:
            raise ValueError(_TOO_DEEP) from None
        except json.JSONDecodeError:
            if self._text.startswith(('"', "[", "{"), self._position):
                return _INCOMPLETE
            raise self._invalid("expected a value") from None
        # A number that fills the window may continue beyond it. The margin of 2 covers a cut-off
        # exponent, such as "e+", which the decoder leaves unread.
        if isinstance(value, int | float) and end - self._position >= WINDOW_SIZE - 2:
            raise ValueError("a number is too long")
        self._position = end
        return value

    def _string_pieces(self) -> Iterator[str]:
        """Consumes the string at the current position, and yields it in decoded pieces."""
        self._position += 1  # the opening quote
        while True:
            self._fill()
            rest = self._text[self._position :]
            if "\\" in rest:
                rest = _CHARACTERS.match(rest)[0]  # type: ignore[index]
            # Put the buffered text in quotes. The decoder stops at the string's real closing quote
            # if that is in the buffer, and otherwise at the added quote.
            try:
                piece, end = _decoder.raw_decode(f'"{rest}"')
            except json.JSONDecodeError as error:
                self._position += error.pos - 1  # without the added opening quote
                raise self._invalid("invalid character in a string") from None
            self._position += end - 2  # without the two quotes
            yield piece
            if self._text.startswith('"', self._position):
                self._position += 1
                return
            if not rest:
                raise self._invalid("unterminated string, invalid escape or lone surrogate")

    def _string(self) -> Steps[str]:
        """Consumes and returns the string at the current position."""
        value: Any = self._scan()
        if value is not _INCOMPLETE:
            write_json(value)  # raises for a lone surrogate
            return str(value)
        pieces = []
        for piece in self._string_pieces():
            write_json(piece)  # raises for a lone surrogate
            pieces.append(piece)
            yield
        return "".join(pieces)

    def _name(self, known: Container[str]) -> Steps[str]:
        """Consumes a property name and its colon, and refuses a name that is already `known`."""
        if (yield from self._peek()) != '"':
            raise self._invalid("expected a name in double quotes")
        name = yield from self._string()
        if name in known:
            raise ValueError("an object has the same name twice")
        yield from self._take(":")
        return name

    def _open(self, closing: str) -> Steps[bool]:
        """Consumes an opening bracket, and returns whether the array or object has members.

        If it is empty, the closing bracket is consumed as well.
        """
        self._position += 1
        is_empty = (yield from self._peek()) == closing
        if is_empty:
            self._position += 1
        return not is_empty

    # --- values that become Python objects --------------------------------------------------------

    def _value(self, contents: Container[str], depth: int) -> Steps[Any]:
        self._count(1)
        if depth > DEPTH_MAX:
            raise ValueError(_TOO_DEEP)
        first = yield from self._peek()
        if first == "{":
            return (yield from self._properties(contents, depth))
        if first == '"':
            return (yield from self._string())
        if first != "[":
            return self._scan()
        items = []
        has_more = yield from self._open("]")
        while has_more:
            items.append((yield from self._value(contents, depth + 1)))
            yield
            has_more = (yield from self._take(",]")) == ","
        return items

    def _properties(self, contents: Container[str], depth: int) -> Steps[dict[str, Any]]:
        properties: dict[str, Any] = {}
        has_more = yield from self._open("}")
        while has_more:
            name = yield from self._name(properties)
            first = yield from self._peek()
            may_hold_contents = depth in (0, _RECORD_DEPTH)  # the request itself, or a record
            plain_name = name.removesuffix(BASE64_SUFFIX)  # "payload_base64" -> "payload"
            is_content = may_hold_contents and plain_name in contents
            is_null = first == "n"
            if is_content and name in contents and not is_null:  # such as "payload"
                properties[name] = yield from self._content(DEPTH_MAX)
            elif is_content and first == '"':  # such as "payload_base64"
                properties[name] = yield from self._base64(name)
            elif depth == 0 and name == "start":
                # A request that sends a signal may contain a task, as in {"start": RECORD}. That
                # record is not in a list, so pass the depth at which records are recognized.
                properties[name] = yield from self._value(contents, _RECORD_DEPTH)
            else:
                properties[name] = yield from self._value(contents, depth + 1)
            yield
            has_more = (yield from self._take(",}")) == ","
        return properties

    def _base64(self, name: str) -> Steps[bytes]:
        """Consumes the Base64 string of the property `name`, and returns the decoded bytes."""
        parts = []
        rest = ""
        for piece in self._string_pieces():
            rest += piece
            # Base64 consists of groups of four characters. Hold back the last group, because it may
            # be incomplete or padded.
            last_index = max(len(rest) - 1, 0)
            last_group_start = last_index // 4 * 4
            # Padding in an earlier group is an error. Replacing "=" with "?" makes decoding fail.
            parts.append(read_base64(name, rest[:last_group_start].replace("=", "?")))
            rest = rest[last_group_start:]
            yield
        return b"".join([*parts, read_base64(name, rest)])

    # --- values that stay text --------------------------------------------------------------------

    def _content(self, depth_max: int) -> Steps[Written]:
        yield from self._copy(depth_max)
        written = Written(self._output)
        self._output = bytearray()
        return written

    def _write(self, data: bytes) -> None:
        self._output += data
        self._written_size += len(data)
        if self._written_size > FRAME_SIZE_MAX:
            raise TooLarge(f"its payloads or results are larger than {FRAME_SIZE_MAX} bytes")

    def _copy(self, depth_max: int) -> Steps[None]:
        """Consumes the next value, and appends it to the output as compact JSON."""
        first = yield from self._peek()
        value = self._scan()
        yield
        if value is not _INCOMPLETE:
            self._write(_encode_within_depth(value, depth_max))
        elif first == '"':
            self._write(b'"')
            for piece in self._string_pieces():
                self._write(write_json(piece)[1:-1])  # without the quotes
                yield
            self._write(b'"')
        elif not depth_max:
            raise ValueError(_TOO_DEEP)
        else:
            yield from self._copy_members(first, depth_max)

    def _copy_members(self, opening: str, depth_max: int) -> Steps[None]:
        """Copies an array or object that could not be decoded in one go."""
        closing = "]" if opening == "[" else "}"
        names: set[str] = set()
        self._write(opening.encode())
        has_more = yield from self._open(closing)
        # `_copy_many` is the fast path. After it fails, members are copied one by one up to this
        # position in the input.
        slow_path_end = 0
        while has_more:
            if self._text_start + self._position >= slow_path_end:
                if self._copy_many(opening, closing, names, depth_max):
                    yield
                    continue
                slow_path_end = self._text_start + self._position + WINDOW_SIZE
            if opening == "{":
                name = yield from self._name(names)
                names.add(name)
                self._count(1)
                self._write(write_json(name) + b":")
            yield from self._copy(depth_max - 1)
            separator = yield from self._take("," + closing)
            has_more = separator == ","
            if has_more:
                self._write(b",")
        self._count(-len(names))  # the names are no longer kept in memory
        self._write(closing.encode())

    def _copy_many(self, opening: str, closing: str, names: set[str], depth_max: int) -> bool:
        """Tries to copy many members at once, and returns whether that worked.

        This fast path guesses where the last complete member in the window ends. If the guess is
        wrong, the text up to there does not parse, and nothing is consumed.
        """
        self._fill()
        # The items of an array usually have the same type, so the first item predicts the ending.
        # Two characters are examined, because a space may precede the item.
        first = self._text[self._position : self._position + 2].lstrip()[:1]
        ending = _ENDINGS.get(first, ",") if opening == "[" else ","
        ending_index = self._text.rfind(ending, self._position, self._position + WINDOW_SIZE)
        if ending_index < 0:
            return False
        comma_index = ending_index + len(ending) - 1  # the comma is the last character of `ending`
        try:
            members = _decoder.decode(opening + self._text[self._position : comma_index] + closing)
        except json.JSONDecodeError, RecursionError:
            return False
        if not members or (opening == "{" and not names.isdisjoint(members)):
            return False
        if opening == "{":
            names.update(members)
            self._count(len(members))
        # Write the members without the brackets that were added for decoding.
        self._write(_encode_within_depth(members, depth_max)[1:-1] + b",")
        self._position = comma_index + 1
        return True


def _encode_within_depth(value: object, depth_max: int) -> bytes:
    """Encodes a value as compact JSON, and raises ValueError if it is nested too deeply."""
    try:
        written = write_json(value)
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None
    _check_depth(written, depth_max)
    return written


def read_base64(name: str, text: Any) -> bytes:
    """Decodes the Base64 value of the property `name`, or raises ValueError."""
    try:
        return base64.b64decode(text, validate=True)
    except TypeError, ValueError:
        raise ValueError(f"{name}: must be base64") from None
