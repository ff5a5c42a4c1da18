"""Restores a tool's arguments or an agent's output to the values that were stored earlier.

A workflow runs its code again each time it resumes, including pydantic's validators and default
factories. Those may produce different values, such as a new UUID. But a tool must be called with
exactly the arguments that a person approved.

pydantic cannot load a value without running its validators. The value is therefore validated as
usual, and this module then replaces the parts that differ from the stored JSON data.
"""

import copy
import dataclasses
from collections.abc import Iterator, Set
from contextlib import suppress
from types import GenericAlias
from typing import Any

from pydantic import BaseModel, PydanticUserError, RootModel, TypeAdapter
from pydantic_core import PydanticSerializationError, to_jsonable_python

from taskq.typed.reading import parts_of

# Returned by `_patched` when it fails. None cannot be used, because it is a valid value.
_MISMATCH = object()


def data_of(value: object) -> Any:
    """Converts a value to the JSON data that is stored and shown to the approver."""
    return to_jsonable_python(value, serialize_unknown=True, bytes_mode="base64")


def holds_iterator(value: object, ancestor_ids: tuple[int, ...] = ()) -> bool:
    """Returns whether a value is or contains an iterator, which `data_of` would exhaust.

    pydantic creates an iterator for an `Iterable` field.

    `ancestor_ids` identifies the containers around `value`. The search stops at a value that
    contains itself.
    """
    parts = () if id(value) in ancestor_ids else parts_of(value)
    if isinstance(value, Iterator):
        return True
    return any(holds_iterator(part, (*ancestor_ids, id(value))) for part in parts)


def restored_arguments(args: dict[str, Any], shown: dict[str, Any]) -> dict[str, Any]:
    """Returns a tool's arguments, with the values that were `shown` to the approver.

    Raises `ValueError` if a value cannot be restored.
    """
    result = dict(args)
    for name, value in args.items():
        if name in shown:
            result[name] = restored(value, shown[name])
    return result


def restored(value: Any, data: Any, annotation: Any = None) -> Any:
    """Returns a version of `value` whose JSON form equals `data`.

    `annotation` is the value's declared type, if known. Raises `ValueError` if no such value can be
    built.
    """
    if isinstance(value, Iterator):
        return iter(restored(list(value), data))
    result = _patched(value, data)
    if result is not _MISMATCH:
        return result
    if data is None:
        return None
    # Build a new value from the data, trying each plausible type.
    candidate_types = [annotation] if annotation else []
    if type(value) is list and value:
        candidate_types.append(GenericAlias(list, type(value[0])))
    candidate_types.append(type(value))
    # A field that now holds an int may have held a float when it was stored.
    if type(value) is int:
        candidate_types.append(float)
    for candidate_type in candidate_types:
        with suppress(ValueError, TypeError, PydanticUserError):
            validated = TypeAdapter(candidate_type).validate_python(data)
            result = _patched(validated, data)
            if result is not _MISMATCH:
                return result
    raise ValueError(f"no {type(value).__name__} has that data")


def _patched(value: Any, data: Any) -> Any:
    """Restores a value part by part. Returns `_MISMATCH` if its structure differs from `data`."""
    is_lazy = holds_iterator(value)
    if is_lazy:
        # Serializing the value would exhaust its iterator. Assume that the value has the structure
        # of `data`, and compare only its parts below.
        current = data
    else:
        current = data_of(value)
        if current == data:
            return value
    if isinstance(value, RootModel):
        root = restored(value.root, data, type(value).model_fields["root"].annotation)
        return value.model_copy(update={"root": root})
    if isinstance(current, dict) and isinstance(data, dict):
        if fields := _fields_of(value):
            return _restored_record(value, fields, None if is_lazy else current, data)
        if type(value) is dict and current.keys() == data.keys():
            # JSON keys are always strings, so pair each original key with its JSON form.
            pairs = zip(value.items(), current, strict=True)
            return {key: restored(item, data[json_key]) for (key, item), json_key in pairs}
    if isinstance(current, list) and isinstance(data, list) and len(current) == len(data):
        if type(value) in (list, tuple) and len(value) == len(data):
            return type(value)(map(restored, value, data, strict=False))
        if isinstance(value, Set) and all(item in data for item in current):
            return value  # only the order differs, and a set's order varies between processes
    if isinstance(data, str) and not is_lazy and _is_opaque(value):
        return value  # the value cannot be compared with its stored text, so accept it
    return _MISMATCH


def _is_opaque(value: object) -> bool:
    """Returns whether a value has no JSON form, so that `data_of` falls back to `str`.

    Such strings cannot be compared, because they may contain a memory address.
    """
    try:
        to_jsonable_python(value, bytes_mode="base64")
    except PydanticSerializationError:
        return True
    return False


def _fields_of(value: object) -> dict[str, tuple[str, Any]]:
    """Returns the name and annotation of each field of a model or dataclass, by its JSON key."""
    if fields := getattr(type(value), "__pydantic_fields__", None):
        by_key: dict[str, tuple[str, Any]] = {}
        if isinstance(value, BaseModel):
            for name in value.model_extra or ():
                by_key[name] = (name, None)
        for name, field in fields.items():
            by_key[field.serialization_alias or name] = (name, field.annotation)
        return by_key
    if dataclasses.is_dataclass(value):
        return {field.name: (field.name, field.type) for field in dataclasses.fields(value)}
    return {}


def _restored_record(
    value: object,
    fields: dict[str, tuple[str, Any]],
    current: dict[str, Any] | None,
    data: dict[str, Any],
) -> Any:
    """Returns a copy of a model or dataclass whose fields are restored from `data`.

    `current` is the value's present JSON form, or None if the value contains an iterator.

    Fields that were added to or removed from the class since `data` was stored are ignored.
    Computed fields are ignored too, because their values come from the current code.
    """
    decorators = getattr(value, "__pydantic_decorators__", None)
    computed = decorators.computed_fields if decorators else {}
    computed_keys = {field.info.alias or name for name, field in computed.items()}
    keys = data.keys() - computed_keys
    if current is None:
        changed = list(keys)
    else:
        # A key that is missing from `current` counts as unchanged.
        changed = [key for key in keys if current.get(key, data[key]) != data[key]]
    parts = {}
    for key in changed:
        if key not in fields:
            continue
        name, annotation = fields[key]
        parts[name] = restored(getattr(value, name), data[key], annotation)
    if isinstance(value, BaseModel):
        value = value.model_copy(update=parts)
    else:
        value = copy.copy(value)
        for name, part in parts.items():
            object.__setattr__(value, name, part)
    if current is None:
        return value  # verifying the copy would exhaust its iterator
    # Verify the copy, because a field or the class may have a custom serializer.
    serialized = data_of(value)
    for key in changed:
        if serialized.get(key) == data[key]:
            continue
        if key in fields:
            name, _ = fields[key]
            if serialized.get(key) == data_of(parts[name]):
                continue  # `restored` has already accepted this difference, such as a set's order
        raise ValueError(f"{key} has another value")
    return value
