"""The filter of a list of tasks, as it is written in the page's address."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from cluster.gateway.http.problem import Problem
from cluster.gateway.rest.fields import fields_of
from taskq.errors import ErrorCode
from taskq.messages.search import Filter
from taskq.text.tag import short_tag

# The name in the address -> the field.
_FIELDS = {
    one.field.removesuffix("_wall_ms"): one for one in fields_of(Filter, frozenset(Filter._fields))
}


def filter_from(given: Mapping[str, Any]) -> Filter:
    """`unnamed` selects the tasks whose name is empty. Raises Problem for an invalid condition."""
    values: dict[str, Any] = {"name": ""} if given.get("unnamed") else {}
    if isinstance(given.get("tag"), str):
        given = {**given, "tag": short_tag(given["tag"])}
    for name, field in _FIELDS.items():
        if given.get(name) is not None:
            try:
                values[field.field] = field.read(given[name])
            except ValueError:
                text = f"invalid filter: {name} must be {field.form.allowed}"
                raise Problem(400, ErrorCode.INVALID_REQUEST, text) from None
    return Filter(**values)
