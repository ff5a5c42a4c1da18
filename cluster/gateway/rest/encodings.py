"""From the bytes of a body to its text: Content-Encoding, Content-Type and charset."""

from __future__ import annotations

import codecs
import json
import re
import zlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator

from starlette.datastructures import Headers

from cluster.gateway.http.pacing import Steps
from cluster.gateway.http.problem import Problem
from cluster.gateway.rest.json_text import WINDOW_SIZE
from taskq.errors import ErrorCode

JSON_TYPE = "application/json"
_JSON_TYPES = re.compile(r"(application|text)/(x-|[\w.-]+\+)?json|")
_CHARSET = re.compile(r';\s*charset="?([\w-]+)')
# As in browsers, ISO-8859-1 means its superset.
_WESTERN = re.compile("iso[-_]?8859-1|latin-?1|windows-1252|cp1252")
_COMPRESSED = ("gzip", "x-gzip", "deflate")
# Some clients name the charset here.
_UNCOMPRESSED = ("", "identity", "utf-8", "utf8")
_STEP_SIZE = 32 * 1024
# Tells zlib to take its own header or that of gzip.
_ANY_HEADER = zlib.MAX_WBITS | 32


def is_compressed(headers: Headers) -> bool:
    """Whether the body must be inflated. Raises Problem for an encoding that is not known."""
    encoding = ",".join(headers.getlist("content-encoding")).strip().lower()
    if encoding not in (*_COMPRESSED, *_UNCOMPRESSED):
        text = "Content-Encoding: must be gzip or deflate"
        raise Problem(415, ErrorCode.INVALID_REQUEST, text, headers={"Accept-Encoding": "gzip"})
    return encoding in _COMPRESSED


def check_type(headers: Headers) -> None:
    """Raises Problem if a body is said to be something else than JSON."""
    if not _JSON_TYPES.fullmatch(headers.get("content-type", "").partition(";")[0].strip().lower()):
        text = f"the body must be {JSON_TYPE}, and its Content-Type must say so (curl: --json)"
        raise Problem(415, ErrorCode.INVALID_REQUEST, text, headers={"Accept": JSON_TYPE})


def inflated(parts: deque[bytes], hold: Callable[[int], None]) -> Steps[deque[bytes]]:
    """Empties `parts`. `hold` is told the size so far, and raises if that is too large. Raises
    ValueError."""
    inflater, size = zlib.decompressobj(_ANY_HEADER), 0
    found: deque[bytes] = deque([b""])
    for data in _sliced(drained(parts), WINDOW_SIZE):
        part = b""
        while data or len(part) == _STEP_SIZE:
            if inflater.eof and not data:
                break
            if inflater.eof:  # gzip files may follow each other
                inflater = zlib.decompressobj(_ANY_HEADER)
            try:
                part = inflater.decompress(data, _STEP_SIZE)
            except zlib.error:
                raise ValueError("not compressed as Content-Encoding says") from None
            data = inflater.unused_data if inflater.eof else inflater.unconsumed_tail
            size += len(part)
            hold(size)
            found.append(found.pop() + part if len(found[-1]) < WINDOW_SIZE else part)
            yield
    if not inflater.eof:
        raise ValueError("the compressed data is incomplete")
    return found


def charset_of(headers: Headers, parts: deque[bytes]) -> Steps[str]:
    """The first bytes tell UTF-8, UTF-16 and UTF-32 apart. Clients often name a charset that they
    do not use, so a Western one counts only if the body is not UTF-8."""
    found = json.detect_encoding(parts[0][:4])
    named = _CHARSET.search(headers.get("content-type", "").lower())
    if found == "utf-8" and named and _WESTERN.fullmatch(named[1]):
        try:
            for _ in text_of(parts, found):
                yield
        except ValueError:
            return "cp1252"
    return found


def text_of(parts: Iterable[bytes], charset: str) -> Iterator[str]:
    """The text in short pieces. Raises ValueError."""
    try:
        yield from codecs.iterdecode(_sliced(parts, WINDOW_SIZE), charset)
    except UnicodeError:
        raise ValueError(f"not {charset.removesuffix('-sig').upper()}") from None


def drained(parts: deque[bytes]) -> Iterator[bytes]:
    """The parts, each of which is freed after its use."""
    while parts:
        yield parts.popleft()


def _sliced(parts: Iterable[bytes], size: int) -> Iterator[bytes]:
    return (part[at : at + size] for part in parts for at in range(0, len(part), size))
