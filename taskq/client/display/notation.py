"""Converts a record of the protocol, such as a task, to the names and values that users see.

Each interface has its own notation. Each column shows a field's name, and then its value or type:

    in the protocol                REST, events, webhooks     web UI       Python, and `--json`
    task_id        16 bytes        task_id   "0197f0a1-..."   id           id        UUID
    state          2               state     "ready"          state        state     TaskState
    ended_wall_ms  1767225600000   ended_at  RFC 3339, null   ended (ms)   ended_at  datetime, None
    lease_ms       1500            lease     1.5              lease (ms)   lease     1.5

Every field is declared with a kind, such as `Time` or `Duration` (see `taskq/fields.py`). The
conversion depends on that kind, so a new field automatically appears in every notation.
"""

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
# A filter can also select waiting workflows as "suspended", although that is not a `TaskState`.
FILTER_WORDS = STATE_WORDS | {ONLY_SUSPENDED: "suspended"}


@dataclass(frozen=True, eq=False)
class Notation:
    """Describes how one interface names fields and represents their values."""

    # Replaces `_wall_ms` in a field's name. With "_at", `ended_wall_ms` becomes `ended_at`.
    time_suffix: str
    # Maps the protocol's field names to the names in this interface, where they differ.
    names: Mapping[str, str]
    # Maps a kind of field to the converter for its values. Other kinds are not converted.
    values: Mapping[type[fields.Kind], Convert]


def time_text(wall_ms: int) -> str | None:
    """Formats Unix milliseconds as an RFC 3339 date. Returns None for 0."""
    moment = datetime_of(wall_ms)
    if moment is None:
        return None
    precision = "milliseconds" if wall_ms % 1000 else "seconds"
    return moment.isoformat(timespec=precision).removesuffix("+00:00") + "Z"


def _seconds(milliseconds: int) -> float:
    """Converts to seconds. Whole seconds become an integer, so that JSON shows 2 and not 2.0."""
    if milliseconds % 1000:
        return milliseconds / 1000
    return milliseconds // 1000


def _base64(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode()


_AS_TEXT: dict[type[fields.Kind], Convert] = {
    fields.Id: lambda data: str(UUID(bytes=data)),
    fields.StateNumber: STATE_WORDS.__getitem__,
    fields.StateFilter: FILTER_WORDS.__getitem__,
}
_REST: dict[type[fields.Kind], Convert] = {
    fields.Time: time_text,
    fields.Duration: _seconds,
    fields.Position: _base64,
    fields.Bytes: _base64,
}
_PYTHON: dict[type[fields.Kind], Convert] = {
    fields.Id: lambda data: UUID(bytes=data),
    fields.StateNumber: TaskState,
    fields.Time: datetime_of,
    fields.Duration: lambda ms: ms / 1000,
}
REST = Notation(time_suffix="_at", names={}, values=_AS_TEXT | _REST)
PAGE = Notation(time_suffix="", names={"task_id": "id"}, values=_AS_TEXT)  # The web UI.
PYTHON = Notation(time_suffix="_at", names={"task_id": "id"}, values=_PYTHON)


def converted(record: Any, form: Notation) -> dict[str, Any]:
    """Returns the fields of a record as a dictionary in the notation `form`.

    Payloads, results and nested records are not converted.
    """
    names, converters = _plan(record.__class__, form)
    values = dict(zip(names, record, strict=True))
    for name, convert in converters:
        values[name] = convert(values[name])
    return values


@cache
def _plan(shape: type, form: Notation) -> tuple[list[str], list[tuple[str, Convert]]]:
    """Returns the field names of the record class `shape`, and the converters that they need."""
    kinds = {name_in(form, shape, field): kind for field, kind in fields.kinds_of(shape).items()}
    converters = []
    for name, kind in kinds.items():
        convert = converter(kind, form)
        if convert is not None:
            converters.append((name, convert))
    return list(kinds), converters


def name_in(form: Notation, shape: type, field: str) -> str:
    """Returns the name that a field of the record class `shape` has in a notation.

    The unit is removed from the names of times and durations.
    """
    declared = fields.notes_of(shape, fields.JsonName).get(field)  # An explicit name, if any.
    if declared:
        return str(declared.name)
    match fields.core_of(fields.kinds_of(shape)[field]):
        case fields.Time():
            return field.replace("_wall_ms", form.time_suffix)
        case fields.Duration():
            return re.sub(r"_ms(?=_|$)", "", field)
    return form.names.get(field, field)


def converter(kind: fields.Kind, form: Notation) -> Convert | None:
    """Returns the converter for a kind of field, or None if its values need no conversion."""
    if not isinstance(kind, fields.Maybe | fields.ListOf):
        return form.values.get(type(kind))
    inner = converter(kind.inner, form)
    if inner is None:
        return None
    if isinstance(kind, fields.ListOf):
        return lambda values: [inner(value) for value in values]
    return lambda value: None if value is None else inner(value)
