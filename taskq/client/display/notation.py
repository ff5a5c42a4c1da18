"""Converts a record of the protocol, such as a task, to the names and values that users see.

    on the wire                    REST, events, webhooks     web page     Python, and `--json`
    task_id        16 bytes        task_id   "0197f0a1-..."   id           id        UUID
    state          2               state     "ready"          state        state     TaskState
    ended_wall_ms  1767225600000   ended_at  RFC 3339, null   ended (ms)   ended_at  datetime, None
    lease_ms       1500            lease     1.5              lease (ms)   lease     1.5

The kind of a field decides (`taskq/fields.py`), so a new field appears in every form.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache
from typing import Any
from uuid import UUID

from taskq import fields
from taskq.client.calls.moment import datetime_of
from taskq.results import ONLY_SUSPENDED, TaskState

Convert = Callable[[Any], Any]

STATE_WORDS = {int(state): state.name.lower() for state in TaskState}
FILTER_WORDS = STATE_WORDS | {ONLY_SUSPENDED: "suspended"}


@dataclass(frozen=True, eq=False)
class Notation:
    """The names and values of one interface."""

    # Replaces `_wall_ms` in the name of a time.
    time_suffix: str
    # Other names that differ from those on the wire.
    names: Mapping[str, str]
    # Kind -> what converts its values. Values of other kinds stay as they are.
    values: Mapping[type[fields.Kind], Convert]


def time_text(wall_ms: int) -> str | None:
    """Unix milliseconds in RFC 3339; None for 0."""
    moment = datetime_of(wall_ms)
    precision = "milliseconds" if wall_ms % 1000 else "seconds"
    return None if moment is None else moment.isoformat(timespec=precision)[:-6] + "Z"


def _base64(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode()


_WORDS: dict[type[fields.Kind], Convert] = {
    fields.Id: lambda data: str(UUID(bytes=data)),
    fields.StateNumber: STATE_WORDS.__getitem__,
    fields.StateFilter: FILTER_WORDS.__getitem__,
}
_REST: dict[type[fields.Kind], Convert] = {
    fields.Time: time_text,
    fields.Duration: lambda ms: ms / 1000 if ms % 1000 else ms // 1000,
    fields.Position: _base64,
    fields.Bytes: _base64,
}
_PYTHON: dict[type[fields.Kind], Convert] = {
    fields.Id: lambda data: UUID(bytes=data),
    fields.StateNumber: TaskState,
    fields.Time: datetime_of,
    fields.Duration: lambda ms: ms / 1000,
}
REST = Notation("_at", {}, _WORDS | _REST)
PAGE = Notation("", {"task_id": "id"}, _WORDS)
PYTHON = Notation("_at", {"task_id": "id"}, _PYTHON)


def converted(record: Any, form: Notation) -> dict[str, Any]:
    """The fields of a reply or record. Payloads, results and nested records stay as they are."""
    names, converters = _plan(record.__class__, form)
    found = dict(zip(names, record, strict=True))
    for name, convert in converters:
        found[name] = convert(found[name])
    return found


@cache
def _plan(shape: type, form: Notation) -> tuple[list[str], list[tuple[str, Convert]]]:
    kinds = {name_in(form, shape, field): kind for field, kind in fields.kinds_of(shape).items()}
    return list(kinds), [(name, way) for name in kinds if (way := converter(kinds[name], form))]


def name_in(form: Notation, shape: type, field: str) -> str:
    """The name of a field. Times and durations lose their unit, which is the same for all."""
    if stated := fields.notes_of(shape, fields.JsonName).get(field):
        return str(stated.name)
    match fields.core_of(fields.kinds_of(shape)[field]):
        case fields.Time():
            return field.replace("_wall_ms", form.time_suffix)
        case fields.Duration():
            return re.sub(r"_ms(?=_|$)", "", field)
    return form.names.get(field, field)


def converter(kind: fields.Kind, form: Notation) -> Convert | None:
    """What converts the values of a kind; None if they stay as they are."""
    if not isinstance(kind, fields.Maybe | fields.ListOf):
        return form.values.get(type(kind))
    if (inner := converter(kind.inner, form)) is None:
        return None
    if isinstance(kind, fields.ListOf):
        return lambda values: [inner(value) for value in values]
    return lambda value: None if value is None else inner(value)
