"""Carries which fields of a pydantic model were never set, as notes on their keys (see `notes.py`).

Defaults are sent with the other fields, because they may vary. Without the notes they would arrive
as set, and `model_dump(exclude_unset=True)` would overwrite data in a partial update.
"""

from collections import deque
from collections.abc import Iterator
from functools import lru_cache
from typing import Any

from taskq.typed.difference import declared_fields, declared_names
from taskq.typed.notes import Note, note_of, noted

UNSET = Note("unset")


def add_unset_notes(data: object, value: object) -> None:
    """Notes the keys of unset fields, in the data that pydantic has just written for `value`."""
    for model, fields, names in _models_in(value, data):
        set_names = model.__pydantic_fields_set__
        unset = {key for key, name in names.items() if name not in set_names}
        if unset:
            entries = list(fields.items())
            fields.clear()
            for key, member in entries:
                fields[_unset_key(key) if key in unset else key] = member


@lru_cache(maxsize=1024)
def _unset_key(key: str) -> str:
    return noted(key, UNSET)


def apply_unset_notes(value: object, data: object) -> None:
    """Makes the noted fields count as unset, in a value that pydantic has just read from `data`."""
    for model, fields, names in _models_in(value, data):
        unset = {names.get(key) for key in fields if note_of(key) == UNSET}
        model.__pydantic_fields_set__.difference_update(unset)


def _models_in(value: Any, data: Any) -> Iterator[tuple[Any, dict[str, Any], dict[str, str]]]:
    """Yields each model in a value, with its data, and the field name for each key of that data."""
    if type(data) not in (dict, list):
        return
    if getattr(type(value), "__pydantic_root_model__", False):
        yield from _models_in(value.root, data)
    elif isinstance(value, dict | list | tuple | deque):
        if len(value) == len(data):
            for part, member in _pairs(value, data):
                yield from _models_in(part, member)
    elif type(data) is dict:
        names = _names_by_key(value, data)
        for key, name in names.items():
            if type(data[key]) in (dict, list):
                yield from _models_in(getattr(value, name, None), data[key])
        if hasattr(value, "__pydantic_fields_set__"):
            yield value, data, names


def _pairs(collection: Any, data: Any) -> Iterator[tuple[Any, Any]]:
    """Pairs the members of a collection with their data: by key if possible, or else in order."""
    if not (isinstance(collection, dict) and isinstance(data, dict)):
        return zip(collection, data, strict=True)
    if collection.keys() == data.keys():
        return ((collection[key], data[key]) for key in data)
    return zip(collection.values(), data.values(), strict=True)


def _names_by_key(record: object, data: dict[str, Any]) -> dict[str, str]:
    """Returns the name of each field that the data has, by its key there, which may be an alias."""
    kind: Any = type(record)
    names = {}
    extra = getattr(record, "__pydantic_extra__", None) or ()
    for name, alias in (*_aliases(kind), *zip(extra, extra, strict=True)):
        key = alias if alias in data else name
        if key in data:
            names[key] = name
    return names


@lru_cache(maxsize=1024)
def _aliases(kind: type) -> list[tuple[str, str]]:
    """Returns each field's name, with its alias for serializing or else with its name again."""
    fields = declared_fields(kind)
    return [
        (name, getattr(fields.get(name), "serialization_alias", None) or name)
        for name in declared_names(kind) or ()
    ]
