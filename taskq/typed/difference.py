"""Compares the value that is sent with the one that would arrive, and finds where they differ.

`==` alone would not do. It names no place, it is false for NaN and for classes that do not define
it, and it is true for two named tuples of different classes.
"""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Iterable, Mapping
from datetime import datetime
from decimal import Decimal
from typing import Any

from taskq.typed.shape import Changed, kind_of

_SIMPLE = frozenset({type(None), bool, int, str, bytes})
_ABSENT = object()

_OTHER_TYPE = "annotate it with its own class, which in a union must differ from the others in data"
_OTHER_VALUE = (
    "a validator or __post_init__ must leave a finished value as it is, and a field must not be "
    "excluded or private"
)


def difference(sent: Any, came: Any) -> Changed | None:
    """The first place at which two values differ; None if they are equal."""
    if type(sent) in _SIMPLE and type(came) is type(sent):
        return None if sent == came else _changed(sent, came)
    if (names := field_names(sent)) is not None:
        if _title(type(sent)) != _title(type(came)):
            return _changed(sent, came)
        return _of_fields(sent, came, names) or _of_hidden(sent, came)
    if isinstance(sent, Mapping) and isinstance(came, Mapping):
        return _of_mappings(sent, came)
    for kind in (list, tuple, deque):
        if isinstance(sent, kind) and isinstance(came, kind):
            return _of_sequences(sent, came)
    return None if _equal(sent, came) else _changed(sent, came)


def field_names(value: Any) -> Iterable[str] | None:
    """The fields that count for the equality of a value; None if its class has no fields."""
    kind = type(value)
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind) if field.compare]
    if hasattr(kind, "__attrs_attrs__"):
        return [field.name for field in kind.__attrs_attrs__ if field.eq]
    if hasattr(kind, "__pydantic_fields_set__"):
        return list(kind.model_fields)
    names: Iterable[str] | None = getattr(kind, "__struct_fields__", None)
    return names


def _title(kind: type) -> tuple[str, str]:
    """The same for `Page` and `Page[Order]`, and for a class that was defined again."""
    kind = getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind
    return kind.__module__, kind.__qualname__


def _of_fields(sent: Any, came: Any, names: Iterable[str]) -> Changed | None:
    return _first(
        (f".{name}", getattr(sent, name, _ABSENT), getattr(came, name, _ABSENT)) for name in names
    )


def _of_hidden(sent: Any, came: Any) -> Changed | None:
    """What a model of pydantic or SQLModel holds beside its fields."""
    for name in getattr(sent, "__sqlmodel_relationships__", ()):
        if vars(sent).get(name):
            remedy = "pass the primary key of the row, and load it in the task"
            return Changed("is a relationship, which cannot be serialized", remedy, f".{name}")
    for part in ("__pydantic_extra__", "__pydantic_private__"):
        ours, theirs = getattr(sent, part, None) or {}, getattr(came, part, None) or {}
        names = [name for name in ours if not _are_locks(ours[name], theirs.get(name))]
        found = _first((f".{name}", ours[name], theirs.get(name, _ABSENT)) for name in names)
        # A class may define `__eq__` so that its private attributes do not count.
        if found and not _equal(sent, came):
            return found
    return None


def _are_locks(sent: Any, came: Any) -> bool:
    """Each object has a lock of its own, which holds no data."""
    return type(sent) is type(came) and hasattr(sent, "acquire") and hasattr(sent, "release")


def _of_mappings(sent: Mapping[Any, Any], came: Mapping[Any, Any]) -> Changed | None:
    if sent.keys() == came.keys():
        return _first((f"[{key!r:.60}]", one, came[key]) for key, one in sent.items())
    if difference(list(sent), list(came)):
        return Changed("would arrive with other keys", "annotate the type of its keys")
    return _first(
        (f"[{key!r:.60}]", sent[key], one) for key, one in zip(sent, came.values(), strict=True)
    )


def _of_sequences(sent: Any, came: Any) -> Changed | None:
    are_named = hasattr(sent, "_fields") and hasattr(came, "_fields")
    if len(sent) != len(came) or (are_named and _title(type(sent)) != _title(type(came))):
        return _changed(sent, came)
    pairs = enumerate(zip(sent, came, strict=True))
    return _first((f"[{index}]", *pair) for index, pair in pairs)


def _first(parts: Iterable[tuple[str, Any, Any]]) -> Changed | None:
    for place, sent, came in parts:
        if found := difference(sent, came):
            found.place = place + found.place
            return found
    return None


def _equal(sent: Any, came: Any) -> bool:
    if type(sent) is type(came) and isinstance(sent, float | Decimal) and str(sent) == str(came):
        return True  # also NaN
    try:
        same = sent == came
        if same.all() if hasattr(same, "all") else same:  # arrays compare member by member
            return True
        if isinstance(sent, datetime) and isinstance(came, datetime):
            return not sent - came  # in the hour that occurs twice, `==` is false between zones
    except (TypeError, ValueError, ArithmeticError):
        return False
    if type(sent) is not type(came):
        return False
    if isinstance(sent, set | frozenset):
        return len(sent) == len(came) and all(
            any(difference(one, other) is None for other in came) for one in sent - came
        )
    by_identity = not any("__eq__" in vars(owner) for owner in type(sent).__mro__[:-1])
    return by_identity and hasattr(sent, "__dict__") and difference(vars(sent), vars(came)) is None


def _changed(sent: Any, came: Any) -> Changed:
    if isinstance(sent, float) and not isinstance(came, float) and sent - sent != 0:
        return Changed(f"is {sent}, which its class cannot write", "use None or a finite number")
    if type(sent) is type(came) or sent is _ABSENT or came is _ABSENT or came is None:
        return Changed("would arrive with another value", _OTHER_VALUE)
    return Changed(f"is {kind_of(sent)}, but would arrive as {kind_of(came)}", _OTHER_TYPE)
