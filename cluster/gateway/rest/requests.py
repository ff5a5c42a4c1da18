"""What a client sends, as properties by name: from the query or from a JSON body."""

from __future__ import annotations

from collections import deque
from functools import cache
from typing import Any

from starlette.requests import Request

from cluster.gateway.http.body import body_of
from cluster.gateway.http.pacing import Steps
from cluster.gateway.http.problem import Problem
from cluster.gateway.rest import encodings
from cluster.gateway.rest.contents import CALL_NAMES
from cluster.gateway.rest.documents import fields_by_name, is_content
from cluster.gateway.rest.encodings import JSON_TYPE
from cluster.gateway.rest.fields import Field
from cluster.gateway.rest.json_text import Reader, TooLarge, is_short, read_json
from taskq.errors import ErrorCode
from taskq.fields import Bool, Int, ListOf, StateNumber, Time, core_of
from taskq.registry import MESSAGES, Route

# A parameter of every request whose answer has payloads or results.
BYTES = "bytes"
# In a path, this stands for the name that the query gives. Clients and proxies change paths that
# have `.`, `..` or slashes in a name.
IN_QUERY = "-"


def names_in_path(request: Request) -> dict[str, str]:
    """The parameters of the path. Raises Problem."""
    names = dict(request.path_params)
    for name in _moved(request):
        names[name], *more = request.query_params.getlist(name)
        if more:
            raise Problem(400, ErrorCode.INVALID_REQUEST, f"{name}: must be given only once")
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
            raise Problem(400, ErrorCode.INVALID_REQUEST, f"{name}: must be given only once")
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
        raise Problem(400, ErrorCode.INVALID_REQUEST, f"{BYTES}: must be base64")


async def read_body(request: Request) -> dict[str, Any]:
    """The properties of a JSON object; none if there is no body. Raises Problem."""
    check_accept(request)
    for name, text in _query_of(request):
        if name != BYTES:
            text = f"{name[:60]}: must be in the body, not in the query"
            raise Problem(400, ErrorCode.INVALID_REQUEST, text)
        _check_bytes(text)
    return await read_object(request, _content_names())


@cache
def _content_names() -> frozenset[str]:
    kinds = (pair for row in MESSAGES.values() for pair in row.kinds.items())
    return frozenset([*CALL_NAMES, *(name for name, kind in kinds if is_content(kind))])


async def read_object(request: Request, contents: frozenset[str] = frozenset()) -> dict[str, Any]:
    """The body of any request to this port. `contents`: see `Reader.document`. Raises Problem."""
    body = body_of(request)
    parts = await body.read()
    if not parts:
        return {}
    encodings.check_type(request.headers)
    try:
        if encodings.is_compressed(request.headers):
            parts = await body.paced(encodings.inflated(parts, body.hold))
        value = await body.paced(_value_in(request, parts, contents))
    except TooLarge as error:
        raise Problem(413, ErrorCode.PAYLOAD_TOO_LARGE, f"the body: {error}") from None
    except ValueError as error:
        # For an integer of thousands of digits, Python has advice that is of no use to a client.
        why = "a number is too long" if "int_max_str_digits" in str(error) else error
        raise Problem(400, ErrorCode.INVALID_REQUEST, f"the body: {why}") from None
    if not isinstance(value, dict | None):
        raise Problem(400, ErrorCode.INVALID_REQUEST, "the body must be an object")
    return value or {}


def _value_in(request: Request, parts: deque[bytes], contents: frozenset[str]) -> Steps[Any]:
    charset = yield from encodings.charset_of(request.headers, parts)
    if charset == "utf-8" and len(parts) == 1 and is_short(parts[0]):
        return read_json(parts[0]) if parts[0] else None
    reader = Reader(encodings.text_of(encodings.drained(parts), charset), body_of(request).charge)
    return (yield from reader.document(contents))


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
