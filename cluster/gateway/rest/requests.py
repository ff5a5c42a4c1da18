"""What a client sends, as properties by name: from the query or from a JSON body."""

from __future__ import annotations

from typing import Any

from starlette.requests import Request

from cluster.gateway.http.problem import Problem
from cluster.gateway.rest.contents import read_json
from cluster.gateway.rest.documents import fields_by_name
from cluster.gateway.rest.fields import Field
from taskq.errors import ErrorCode
from taskq.fields import Bool, Int, ListOf, StateNumber, Time, core_of
from taskq.registry import Route

# A parameter of every request whose answer has payloads or results.
BYTES = "bytes"
JSON_TYPE = "application/json"


def bytes_wanted(request: Request) -> bool:
    """Whether payloads and results are to come as base64, whatever they hold."""
    return request.query_params.get(BYTES) == "base64"


def read_query(route: Route, request: Request) -> dict[str, Any]:
    """The parameters of a query as JSON would have them. Raises Problem."""
    check_accept(request)
    fields = fields_by_name(route.command)
    found: dict[str, Any] = {}
    for name, text in request.query_params.multi_items():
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
    for name, text in request.query_params.multi_items():
        if name != BYTES:
            text = f"{name[:60]}: must be in the body, not in the query"
            raise Problem(400, ErrorCode.INVALID_REQUEST, text)
        _check_bytes(text)
    data = await request.body()
    if not data:
        return {}
    kind = request.headers.get("content-type", "").partition(";")[0].strip().lower()
    if kind != JSON_TYPE:
        text = f"the body must be {JSON_TYPE}, and its Content-Type must say so (curl: --json)"
        raise Problem(415, ErrorCode.INVALID_REQUEST, text, headers={"Accept": JSON_TYPE})
    try:
        value = read_json(data)
    except ValueError as error:
        raise Problem(400, ErrorCode.INVALID_REQUEST, f"the body: {error}") from error
    if not isinstance(value, dict):
        raise Problem(400, ErrorCode.INVALID_REQUEST, "the body must be an object")
    return value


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
