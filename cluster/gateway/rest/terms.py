"""The terms of a task in JSON. On the wire they are a map of texts; here they have types, and in a
request they stand beside the task's other options."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Annotated, Any, NamedTuple

from cluster.gateway.rest.fields import fields_of
from taskq.commands import MaybeDuration
from taskq.fields import Int, ListOf, Maybe, Text
from taskq.limits import (
    CONCURRENCY_MAX,
    LANE_SIZE_MAX,
    LIMITS_PER_TASK_MAX,
    QUEUE_NAME_PATTERN,
    TERM_SIZE_MAX,
    UNIQUE_SIZE_MAX,
)
from taskq.terms import JOIN, REFUSE, REPLACE, Terms, limit_names, read_terms, write_terms

# The field of messages that holds them.
TERMS = "terms"


class _Typed(NamedTuple):
    lane: Annotated[str | None, Maybe(Text(LANE_SIZE_MAX, 1))]
    lane_concurrency: Annotated[int | None, Maybe(Int(1, CONCURRENCY_MAX))]
    limits: Annotated[
        list[str] | None, Maybe(ListOf(Text(200, 1, QUEUE_NAME_PATTERN), LIMITS_PER_TASK_MAX))
    ]
    unique: Annotated[str | None, Maybe(Text(UNIQUE_SIZE_MAX, 1))]
    unique_for_ms: MaybeDuration
    on_conflict: Annotated[str | None, Maybe(Text(10, 1, f"({JOIN}|{REFUSE}|{REPLACE})"))]
    debounce_ms: MaybeDuration
    debounce_max_ms: MaybeDuration
    notify: Annotated[str | None, Maybe(Text(TERM_SIZE_MAX, 1))]


TERM_FIELDS = {field.name: field for field in fields_of(_Typed, frozenset(_Typed._fields))}
TERM_SCHEMAS = {name: field.form.schema for name, field in TERM_FIELDS.items()}


def take_terms(given: dict[str, Any]) -> dict[str, str]:
    """Takes the terms out of the properties of a request. Raises ValueError that names one."""
    if TERM_FIELDS.keys().isdisjoint(given):
        return {}
    values = {one.field: one.read(given.pop(name, None)) for name, one in TERM_FIELDS.items()}
    values["limits"] = ",".join(values["limits"] or ())
    written = write_terms(Terms(**values))
    try:
        read_terms(written)
    except ValueError as error:
        raise ValueError(re.sub(r"_ms\b", "", str(error))) from None
    return written


def shown_terms(written: Mapping[str, str]) -> dict[str, Any]:
    """The terms of a reply, as a request would give them."""
    values = read_terms(written)._asdict()
    values["limits"] = limit_names(values["limits"])
    said = (one for one in TERM_FIELDS.values() if values[one.field])
    return {one.name: one.form.write(values[one.field]) for one in said}
