"""What a client sends, as properties by name: from the path, the query or a JSON body.

A body is inflated (Content-Encoding), decoded (charset) and parsed in slices, between which the
event loop serves other requests.
"""

from __future__ import annotations

import json
import re
import zlib
from collections import deque
from collections.abc import Callable, Iterator
from functools import cache
from typing import Any

from starlette.datastructures import Headers
from starlette.requests import Request

from cluster.gateway.http.body import body_of
from cluster.gateway.http.problem import JSON_TYPE, BadRequest, Problem
from cluster.gateway.rest.contents import CALL_NAMES
from cluster.gateway.rest.documents import fields_by_name, is_content
from cluster.gateway.rest.fields import Field
from cluster.gateway.rest.json_text import (
    WINDOW_SIZE,
    JsonParser,
    TooLarge,
    is_short,
    read_json,
    text_of,
    windows_of,
)
from taskq.errors import ErrorCode
from taskq.fields import Bool, Int, ListOf, StateNumber, Time, core_of
from taskq.primitives.slices import Steps
from taskq.registry import MESSAGES, Route

# A parameter of every request whose answer has payloads or results.
BYTES = "bytes"
# In a path, this stands for the name that the query gives. Clients and proxies change paths that
# have `.`, `..` or slashes in a name.
IN_QUERY = "-"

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


def names_in_path(request: Request) -> dict[str, str]:
    """The parameters of the path. Raises Problem."""
    names = dict(request.path_params)
    for name in _moved(request):
        names[name], *more = request.query_params.getlist(name)
        if more:
            raise BadRequest(f"{name}: must be given only once")
    return names


def _moved(request: Request) -> list[str]:
    path = request.path_params
    return [name for name in path if path[name] == IN_QUERY and name in request.query_params]


def _query_of(request: Request) -> list[tuple[str, str]]:
    moved = _moved(request)
    return [pair for pair in request.query_params.multi_items() if pair[0] not in moved]


def bytes_wanted(request: Request) -> bool:
    """Whether payloads and results are to come as base64, whatever they hold."""
    return request.query_params.get(BYTES) == "base64"


def read_query(route: Route, request: Request) -> dict[str, Any]:
    """The parameters of a query as JSON would have them. Raises Problem."""
    check_accept(request)
    fields = fields_by_name(route.command)
    found: dict[str, Any] = {}
    for name, text in _query_of(request):
        if name == BYTES:
            _check_bytes(text)
            continue
        field = fields.get(name)
        if field is None:
            found[name] = text  # refused by name, where all are
        elif isinstance(field.kind, ListOf):
            found.setdefault(name, []).append(value_of(field, text))
        elif name in found:
            raise BadRequest(f"{name}: must be given only once")
        else:
            found[name] = value_of(field, text)
    return found


def value_of(field: Field, text: str) -> Any:
    """A parameter of a path or query as JSON would have it."""
    kind = core_of(field.kind)
    if isinstance(kind, Bool):
        return {"true": True, "false": False}.get(text, text)
    if isinstance(kind, Int) and not isinstance(kind, StateNumber | Time):
        try:
            return read_json(text.encode("utf-8", "replace"))
        except ValueError:
            return text  # refused with what is allowed
    return text


def _check_bytes(text: str) -> None:
    if text != "base64":
        raise BadRequest(f"{BYTES}: must be base64")


def check_accept(request: Request, kind: str = JSON_TYPE) -> None:
    """Raises Problem if the client takes no answer of this type."""
    accepted = request.headers.get("accept")
    if accepted is None:
        return
    ranges = {}
    for part in accepted.split(","):
        name, *parameters = (one.strip().lower() for one in part.split(";"))
        ranges[name] = not any(one in ("q=0", "q=0.0", "q=0.00", "q=0.000") for one in parameters)
    for name in (kind, f"{kind.partition('/')[0]}/*", "*/*"):
        if name in ranges:
            if ranges[name]:
                return
            break
    if accepted.strip():
        raise Problem(406, ErrorCode.INVALID_REQUEST, f"the response is only available as {kind}")


async def read_body(request: Request) -> dict[str, Any]:
    """The properties of a JSON object; none if there is no body. Raises Problem."""
    check_accept(request)
    for name, text in _query_of(request):
        if name != BYTES:
            raise BadRequest(f"{name[:60]}: must be in the body, not in the query")
        _check_bytes(text)
    return await read_object(request, _content_names())


@cache
def _content_names() -> frozenset[str]:
    kinds = (pair for row in MESSAGES.values() for pair in row.kinds.items())
    return frozenset([*CALL_NAMES, *(name for name, kind in kinds if is_content(kind))])


async def read_object(request: Request, contents: frozenset[str] = frozenset()) -> dict[str, Any]:
    """The body of any request to this port. Properties that `contents` names are not parsed, as in
    `JsonParser.document`. Raises Problem."""
    body = body_of(request)
    parts = await body.read()
    if not parts:
        return {}
    _check_type(request.headers)
    try:
        if _is_compressed(request.headers):
            parts = await body.paced(inflated(parts, body.hold))
        value = await body.paced(_value_in(request, parts, contents))
    except TooLarge as error:
        raise Problem(413, ErrorCode.PAYLOAD_TOO_LARGE, f"the body: {error}") from None
    except ValueError as error:
        # For an integer of thousands of digits, Python has advice that is of no use to a client.
        why = "a number is too long" if "int_max_str_digits" in str(error) else error
        raise BadRequest(f"the body: {why}") from None
    if not isinstance(value, dict | None):
        raise BadRequest("the body must be an object")
    return value or {}


def _value_in(request: Request, parts: deque[bytes], contents: frozenset[str]) -> Steps[Any]:
    charset = yield from _charset_of(request.headers, parts)
    if charset == "utf-8" and len(parts) == 1 and is_short(parts[0]):
        return read_json(parts[0]) if parts[0] else None
    parser = JsonParser(text_of(_drained(parts), charset), body_of(request).charge)
    return (yield from parser.document(contents))


def _is_compressed(headers: Headers) -> bool:
    """Whether the body must be inflated. Raises Problem for an encoding that is not known."""
    encoding = ",".join(headers.getlist("content-encoding")).strip().lower()
    if encoding not in (*_COMPRESSED, *_UNCOMPRESSED):
        text = "Content-Encoding: must be gzip or deflate"
        raise Problem(415, ErrorCode.INVALID_REQUEST, text, headers={"Accept-Encoding": "gzip"})
    return encoding in _COMPRESSED


def _check_type(headers: Headers) -> None:
    """Raises Problem if a body is said to be something else than JSON."""
    if not _JSON_TYPES.fullmatch(headers.get("content-type", "").partition(";")[0].strip().lower()):
        text = f"the body must be {JSON_TYPE}, and its Content-Type must say so (curl: --json)"
        raise Problem(415, ErrorCode.INVALID_REQUEST, text, headers={"Accept": JSON_TYPE})


def inflated(parts: deque[bytes], hold: Callable[[int], None]) -> Steps[deque[bytes]]:
    """Empties `parts`. `hold` gets the size so far, and raises if that is too large. Raises
    ValueError."""
    inflater, size = zlib.decompressobj(_ANY_HEADER), 0
    found: deque[bytes] = deque([b""])
    for data in windows_of(_drained(parts)):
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


def _charset_of(headers: Headers, parts: deque[bytes]) -> Steps[str]:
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


def _drained(parts: deque[bytes]) -> Iterator[bytes]:
    """The parts, each of which is freed after its use."""
    while parts:
        yield parts.popleft()
