"""Reads the parameters of a REST request from its path, its query or its JSON body.

A body is decompressed, decoded and parsed in short time slices, so that the event loop can serve
other requests in between. Functions that return `Steps` are generators, which yield wherever the
work may be paused.
"""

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

# The query parameter with which a client requests payloads and results as Base64.
BYTES = "bytes"
# A placeholder for a path parameter whose value is in the query, as in
# `/v1/queues/-/tasks?queue=..`. It is needed because clients and proxies rewrite paths in which a
# name is `.` or `..`, or contains a slash.
IN_QUERY = "-"

# The accepted values of Content-Type. The empty alternative allows a missing header.
_JSON_TYPES = re.compile(r"(application|text)/(x-|[\w.-]+\+)?json|")
_CHARSET = re.compile(r';\s*charset="?([\w-]+)')
# The names of charsets that are decoded as Windows-1252. As in browsers, that includes ISO-8859-1.
_WESTERN = re.compile("iso[-_]?8859-1|latin-?1|windows-1252|cp1252")
_COMPRESSED = ("gzip", "x-gzip", "deflate")
# Some clients wrongly put their charset into Content-Encoding.
_UNCOMPRESSED = ("", "identity", "utf-8", "utf8")
# How many bytes are decompressed in one step.
_STEP_SIZE = 32 * 1024
# Makes zlib accept both the zlib header and the gzip header.
_ANY_HEADER = zlib.MAX_WBITS | 32
# The parameters with which an `Accept` header excludes a media type.
_ZERO_QUALITY = frozenset({"q=0", "q=0.0", "q=0.00", "q=0.000"})


def names_in_path(request: Request) -> dict[str, str]:
    """Returns the path parameters, with each `IN_QUERY` placeholder replaced by its value.

    Raises Problem if the query has several values for a placeholder.
    """
    names = dict(request.path_params)
    for name in _moved_to_query(request):
        values = request.query_params.getlist(name)
        if len(values) > 1:
            raise BadRequest(f"{name}: must be given only once")
        names[name] = values[0]
    return names


def _moved_to_query(request: Request) -> list[str]:
    """Returns the names of the path parameters whose values are in the query."""
    path = request.path_params
    return [name for name in path if path[name] == IN_QUERY and name in request.query_params]


def _query_of(request: Request) -> list[tuple[str, str]]:
    """Returns the query parameters, except those that belong to the path."""
    moved = _moved_to_query(request)
    return [(name, text) for name, text in request.query_params.multi_items() if name not in moved]


def bytes_wanted(request: Request) -> bool:
    """Returns whether the client has requested all payloads and results as Base64."""
    return request.query_params.get(BYTES) == "base64"


def read_query(route: Route, request: Request) -> dict[str, Any]:
    """Returns the query parameters, typed as if they had been sent in a JSON body.

    Raises Problem if the request is invalid.
    """
    check_accept(request)
    fields = fields_by_name(route.command)
    properties: dict[str, Any] = {}
    for name, text in _query_of(request):
        if name == BYTES:
            _check_bytes(text)
            continue
        field = fields.get(name)
        if field is None:
            properties[name] = text  # refused later, when the command is built
        elif isinstance(field.kind, ListOf):
            properties.setdefault(name, []).append(value_of(field, text))
        elif name in properties:
            raise BadRequest(f"{name}: must be given only once")
        else:
            properties[name] = value_of(field, text)
    return properties


def value_of(field: Field, text: str) -> Any:
    """Converts the text of a path or query parameter to the JSON type of its field."""
    kind = core_of(field.kind)
    if isinstance(kind, Bool):
        return {"true": True, "false": False}.get(text, text)
    # States and times are integers in commands, but strings in JSON.
    if isinstance(kind, Int) and not isinstance(kind, StateNumber | Time):
        try:
            return read_json(text.encode("utf-8", "replace"))
        except ValueError:
            return text  # refused later, with a message that describes the valid values
    return text


def _check_bytes(text: str) -> None:
    if text != "base64":
        raise BadRequest(f"{BYTES}: must be base64")


def check_accept(request: Request, media_type: str = JSON_TYPE) -> None:
    """Raises Problem if the request's `Accept` header excludes `media_type`."""
    accepted = request.headers.get("accept")
    if accepted is None:
        return
    ranges = {}  # media range -> whether it is accepted
    for part in accepted.split(","):
        name, *parameters = (item.strip().lower() for item in part.split(";"))
        ranges[name] = _ZERO_QUALITY.isdisjoint(parameters)
    # The most specific matching range decides: "text/html" before "text/*" before "*/*".
    main_type = media_type.partition("/")[0]
    for name in (media_type, f"{main_type}/*", "*/*"):
        if name in ranges:
            if ranges[name]:
                return
            break
    if accepted.strip():  # an empty header excludes nothing
        text = f"the response is only available as {media_type}"
        raise Problem(406, ErrorCode.INVALID_REQUEST, text)


async def read_body(request: Request) -> dict[str, Any]:
    """Returns the properties in a REST request's body, which may be empty.

    Raises Problem if the request is invalid, or has any query parameter other than `bytes`.
    """
    check_accept(request)
    for name, text in _query_of(request):
        if name != BYTES:
            raise BadRequest(f"{name[:60]}: must be in the body, not in the query")
        _check_bytes(text)
    return await read_object(request, _content_names())


@cache
def _content_names() -> frozenset[str]:
    """Returns the names of all properties that hold a payload, a result or a stored value."""
    names = set(CALL_NAMES)
    for message in MESSAGES.values():
        names.update(name for name, kind in message.kinds.items() if is_content(kind))
    return frozenset(names)


async def read_object(request: Request, contents: frozenset[str] = frozenset()) -> dict[str, Any]:
    """Reads a request's body as a JSON object, for the REST API or the web UI.

    In a long body, the properties named in `contents` stay JSON text (see `JsonParser.document`).
    Raises Problem if the body is invalid or too large.
    """
    body = body_of(request)
    parts = await body.read()
    if not parts:
        return {}
    _check_type(request.headers)
    try:
        if _is_compressed(request.headers):
            parts = await body.paced(inflated(parts, body.hold))
        value = await body.paced(_parse_body(request, parts, contents))
    except TooLarge as error:
        raise Problem(413, ErrorCode.PAYLOAD_TOO_LARGE, f"the body: {error}") from None
    except ValueError as error:
        # Python's message for an overlong integer gives advice that is useless to a client.
        why = "a number is too long" if "int_max_str_digits" in str(error) else error
        raise BadRequest(f"the body: {why}") from None
    if not isinstance(value, dict | None):
        raise BadRequest("the body must be an object")
    return value or {}


def _parse_body(request: Request, parts: deque[bytes], contents: frozenset[str]) -> Steps[Any]:
    """Decodes and parses an uncompressed body."""
    charset = yield from _charset_of(request.headers, parts)
    if charset == "utf-8" and len(parts) == 1 and is_short(parts[0]):
        return read_json(parts[0]) if parts[0] else None
    parser = JsonParser(text_of(_drained(parts), charset), body_of(request).charge)
    return (yield from parser.document(contents))


def _is_compressed(headers: Headers) -> bool:
    """Returns whether the body is compressed, and raises Problem for an unknown encoding."""
    encoding = ",".join(headers.getlist("content-encoding")).strip().lower()
    if encoding not in (*_COMPRESSED, *_UNCOMPRESSED):
        text = "Content-Encoding: must be gzip or deflate"
        raise Problem(415, ErrorCode.INVALID_REQUEST, text, headers={"Accept-Encoding": "gzip"})
    return encoding in _COMPRESSED


def _check_type(headers: Headers) -> None:
    """Raises Problem if the Content-Type names anything other than JSON."""
    media_type = headers.get("content-type", "").partition(";")[0].strip().lower()
    if not _JSON_TYPES.fullmatch(media_type):
        text = f"the body must be {JSON_TYPE}, and its Content-Type must say so (curl: --json)"
        raise Problem(415, ErrorCode.INVALID_REQUEST, text, headers={"Accept": JSON_TYPE})


def inflated(parts: deque[bytes], hold: Callable[[int], None]) -> Steps[deque[bytes]]:
    """Decompresses a body, and empties `parts` in the process.

    `hold` is called with the decompressed size so far, and must raise if that is too large. Raises
    ValueError if the data is corrupt or incomplete.
    """
    inflater = zlib.decompressobj(_ANY_HEADER)
    size = 0
    output: deque[bytes] = deque([b""])
    for data in windows_of(_drained(parts)):
        part = b""
        # After a step of the full size, more output may be pending even without more input.
        while data or len(part) == _STEP_SIZE:
            if inflater.eof and not data:
                break
            if inflater.eof:  # a body may consist of several concatenated gzip files
                inflater = zlib.decompressobj(_ANY_HEADER)
            try:
                part = inflater.decompress(data, _STEP_SIZE)
            except zlib.error:
                raise ValueError("not compressed as Content-Encoding says") from None
            data = inflater.unused_data if inflater.eof else inflater.unconsumed_tail
            size += len(part)
            hold(size)
            if len(output[-1]) < WINDOW_SIZE:  # merge small parts
                output[-1] += part
            else:
                output.append(part)
            yield
    if not inflater.eof:
        raise ValueError("the compressed data is incomplete")
    return output


def _charset_of(headers: Headers, parts: deque[bytes]) -> Steps[str]:
    """Returns the charset of a body.

    The first bytes distinguish UTF-8, UTF-16 and UTF-32. Clients often declare a charset that they
    do not use, so a declared Western charset applies only if the body is not valid UTF-8.
    """
    detected = json.detect_encoding(parts[0][:4])
    declared = _CHARSET.search(headers.get("content-type", "").lower())
    if detected == "utf-8" and declared and _WESTERN.fullmatch(declared[1]):
        try:
            for _ in text_of(parts, detected):
                yield
        except ValueError:
            return "cp1252"
    return detected


def _drained(parts: deque[bytes]) -> Iterator[bytes]:
    """Yields the parts, and removes each from the deque so that its memory can be freed."""
    while parts:
        yield parts.popleft()
