"""Gives a validated value the data that it had before.

Validators and default factories run at each wake, and pydantic cannot load a value without them. So
the value is validated anew, and then the parts that differ from the stored data are replaced.
"""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Iterator, Set
from contextlib import suppress
from types import GenericAlias
from typing import Any

from pydantic import BaseModel, PydanticUserError, RootModel, TypeAdapter
from pydantic_core import PydanticSerializationError, to_jsonable_python

from taskq.typed.reading import parts_of

_NONE = object()


def data_of(value: Any) -> Any:
    """A value as JSON data, as the one who approves it sees it."""
    return to_jsonable_python(value, serialize_unknown=True, bytes_mode="base64")


def holds_iterator(value: Any, owners: tuple[int, ...] = ()) -> bool:
    """Whether `data_of` would use up a part of a value, such as a field that is an `Iterable`."""
    parts = () if id(value) in owners else parts_of(value)
    inner = (holds_iterator(one, (*owners, id(value))) for one in parts)
    return isinstance(value, Iterator) or any(inner)


def restored_arguments(args: dict[str, Any], shown: dict[str, Any]) -> dict[str, Any]:
    """The arguments of a tool as they were shown. Raises ValueError if that is impossible."""
    return {
        name: restored(one, shown[name]) if name in shown else one for name, one in args.items()
    }


def restored(value: Any, data: Any, annotation: Any = None) -> Any:
    """The value, or a copy that has this data. Raises ValueError if there can be none."""
    if isinstance(value, Iterator):
        return iter(restored(list(value), data))
    if (found := _patched(value, data)) is not _NONE:
        return found
    if data is None:
        return None
    kinds = [annotation, type(value), float if type(value) is int else None]
    if type(value) is list and value:
        kinds.insert(1, GenericAlias(list, type(value[0])))
    for kind in filter(None, kinds):
        with suppress(ValueError, TypeError, PydanticUserError):
            if (found := _patched(TypeAdapter(kind).validate_python(data), data)) is not _NONE:
                return found
    raise ValueError(f"no {type(value).__name__} has that data")


def _patched(value: Any, data: Any) -> Any:
    """The same if the value has the form of the data; otherwise _NONE."""
    is_lazy = holds_iterator(value)  # then only its parts can be compared
    now = data if is_lazy else data_of(value)
    if now == data and not is_lazy:
        return value
    if isinstance(value, RootModel):
        root = restored(value.root, data, type(value).model_fields["root"].annotation)
        return value.model_copy(update={"root": root})
    if isinstance(now, dict) and isinstance(data, dict):
        if fields := _fields_of(value):
            return _record(value, fields, None if is_lazy else now, data)
        if type(value) is dict and now.keys() == data.keys():
            pairs = zip(value.items(), now, strict=True)
            return {key: restored(one, data[text]) for (key, one), text in pairs}
    if isinstance(now, list) and isinstance(data, list) and len(now) == len(data):
        if type(value) in (list, tuple) and len(value) == len(data):
            return type(value)(map(restored, value, data))
        if isinstance(value, Set) and all(one in data for one in now):
            return value  # each process has its own order
    return value if isinstance(data, str) and not is_lazy and _is_opaque(value) else _NONE


def _is_opaque(value: Any) -> bool:
    """Whether only the `str` of a value is shown, which may have its address."""
    try:
        to_jsonable_python(value, bytes_mode="base64")
    except PydanticSerializationError:
        return True
    return False


def _fields_of(value: Any) -> dict[str, tuple[str, Any]]:
    """By their keys in the data, the names and annotations of the fields of a record."""
    if fields := getattr(type(value), "__pydantic_fields__", None):
        extra = value.model_extra or () if isinstance(value, BaseModel) else ()
        named = {one.serialization_alias or at: (at, one.annotation) for at, one in fields.items()}
        return {name: (name, None) for name in extra} | named
    if dataclasses.is_dataclass(value):
        return {one.name: (one.name, one.type) for one in dataclasses.fields(value)}
    return {}


def _record(
    value: Any, fields: dict[str, tuple[str, Any]], now: dict[str, Any] | None, data: dict[str, Any]
) -> Any:
    """Fields that a deploy has added or removed are left alone, and so are computed ones: they are
    code, like any property. `now` is the data of the value, if that can be had."""
    decorators = getattr(value, "__pydantic_decorators__", None)
    computed = decorators.computed_fields if decorators else {}
    keys = data.keys() - {one.info.alias or name for name, one in computed.items()}
    changed = [key for key in keys if now is None or now.get(key, data[key]) != data[key]]
    parts = {}
    for key in filter(fields.__contains__, changed):
        name, annotation = fields[key]
        parts[name] = restored(getattr(value, name), data[key], annotation)
    if isinstance(value, BaseModel):
        value = value.model_copy(update=parts)
    else:
        value = copy.copy(value)
        for name, part in parts.items():
            object.__setattr__(value, name, part)
    if now is None:
        return value
    came = data_of(value)
    for key in changed:  # a field or the class may have a serializer of its own
        if came.get(key) != data[key] and not (
            key in fields and came.get(key) == data_of(parts[fields[key][0]])
        ):
            raise ValueError(f"{key} has another value")
    return value
