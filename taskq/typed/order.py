"""Puts serialized data into a canonical order, so that equal values produce identical data.

A task's unique key, which detects duplicate submits, can be computed from its arguments. The key
must be the same in every process, but the iteration order of a set is not.

Once serialized, a set looks like any other list. To find the lists that need sorting, this module
walks the serialized data and the original value together.
"""

import dataclasses
import json
from collections import OrderedDict, deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from taskq.typed.shape import library_of

_SETS = (set, frozenset)
_SEQUENCES = (list, tuple, deque)
_SCALARS = (str, int, float, bytes, type(None))


def text_of(data: object) -> str:
    """Formats data as compact JSON. Dict entries are sorted, except those of an OrderedDict."""
    if isinstance(data, dict):
        pairs = [f"{text_of(key)}:{text_of(value)}" for key, value in data.items()]
        if type(data) is not _Ordered:
            pairs.sort()
        return "{" + ",".join(pairs) + "}"
    if isinstance(data, list | tuple):
        return f"[{','.join(map(text_of, data))}]"
    return repr(data) if isinstance(data, bytes) else json.dumps(data, ensure_ascii=False)


class _Ordered(dict[Any, Any]):
    """Marks data that came from an OrderedDict, so that `text_of` keeps its order."""


def in_order(data: object, submitted: object, received: object) -> Any:
    """Returns the serialized `data` of an argument with its sets sorted.

    `submitted` is the value that the caller passed, and `received` is the value that the task will
    get. Both are needed, because either may have a set where the other has a list.
    """
    data = _walk(data, [submitted], _by_repr)
    return _walk(data, [received], _by_repr)


def sets_sorted(data: object, value: object) -> Any:
    """Returns `data`, the serialized form of `value`, with its sets sorted."""
    return _walk(data, [value], _by_repr)


def sets_as_lists(value: object) -> Any:
    """Returns a copy of an unannotated value in which each set is replaced by a sorted list."""
    if isinstance(value, dict):
        return {key: sets_as_lists(member) for key, member in value.items()}
    if isinstance(value, _SETS):
        return sorted(map(sets_as_lists, value), key=repr)
    return list(map(sets_as_lists, value)) if isinstance(value, list | tuple) else value


def _walk(data: object, values: Sequence[Any], sort_key: Callable[[Any], tuple[int, str]]) -> Any:
    """Returns `data` with the lists that came from sets sorted by `sort_key`.

    `values` are the objects from which `data` may have been serialized, its "candidates". Usually
    there is just one. But a set has no order, so each of its serialized items has all the set's
    members as candidates. A list is sorted only if all its candidates are sets.

    Inside a pydantic or msgspec model, `_by_number` is used instead of `sort_key`.
    """
    if not isinstance(data, list | tuple | dict):
        return data
    # A scalar cannot be the original of a list or dict, so drop such candidates.
    values = [_root(value) for value in values if not isinstance(value, _SCALARS)]
    if any(library_of(type(value)) for value in values):
        sort_key = _by_number
    # The data came from a mapping or an object with fields.
    if isinstance(data, dict):
        mappings = [_members_by_key(value, data) for value in values]
        is_ordered = values and all(type(value) is OrderedDict for value in values)
        result: dict[Any, Any] = _Ordered() if is_ordered else {}
        for key, item in data.items():
            candidates = [mapping[key] for mapping in mappings if key in mapping]
            result[key] = _walk(item, candidates, sort_key)
        return result
    # The data came from a set.
    if values and all(isinstance(value, _SETS) for value in values):
        members = [member for value in values for member in value]
        candidates = members if any(map(_may_hold_sets, members)) else []
        items = [_walk(item, candidates, sort_key) for item in data]
        largest_set_size = max(map(len, values))
        if len(items) > largest_set_size:
            # The argument was a list with duplicates, and arrives as a set. Remove the duplicates.
            items = list({text_of(item): item for item in items}.values())
        return sorted(items, key=sort_key)
    # The data came from a sequence, whose order must be kept.
    sequences = [_members_by_index(value, len(data)) for value in values]
    if not all(sequences):
        return data  # The items cannot be matched to their originals, so leave them unchanged.
    items = []
    for index, item in enumerate(data):
        candidates = [sequence[index] for sequence in sequences]
        items.append(_walk(item, candidates, sort_key))
    return items


def _by_repr(data: object) -> tuple[int, str]:
    """Returns the usual sort key for a set member. It matches the unique keys of version 0.2.0."""
    return 0, repr(data)  # The 0 makes this key comparable with the keys of `_by_number`.


def _by_number(data: object) -> tuple[int, str]:
    """Returns the sort key for a set member inside a pydantic or msgspec model.

    Integers are sorted numerically. taskq 0.2.0 wrote the small integers in a model's sets in that
    order, and the unique keys that it computed must still match.
    """
    return (data, "") if type(data) is int else _by_repr(data)


def _may_hold_sets(value: object) -> bool:
    """Returns whether a set member is itself a set, or contains one."""
    if isinstance(value, _SETS):
        return True
    members = value if isinstance(value, tuple) else _fields(value).values()
    return any(map(_may_hold_sets, members))


def _root(value: Any) -> Any:
    """Unwraps a pydantic `RootModel`, which is serialized as its only field."""
    while getattr(type(value), "__pydantic_root_model__", False):
        value = value.root
    return value


def _members_by_key(value: object, data: Mapping[Any, Any]) -> Mapping[Any, Any]:
    """Returns the members of `value`, under the keys that they have in the serialized `data`."""
    if not isinstance(value, Mapping):
        return _fields(value)
    # Serialization may have converted the keys to strings, but it preserves their order.
    return dict(zip(data, value.values(), strict=True)) if len(value) == len(data) else {}


def _members_by_index(value: object, count: int) -> Sequence[Any]:
    """Returns the members of a value that was serialized as a list of `count` items.

    The result is empty if the members cannot be matched to the items.
    """
    if isinstance(value, _SEQUENCES):
        return list(value) if len(value) == count else ()
    config = getattr(type(value), "__struct_config__", None)
    if config is None:
        return ()
    # A msgspec Struct with `array_like` is serialized as its tag, followed by its fields.
    tag = [] if config.tag is None else [config.tag]
    members = [*tag, *_fields(value).values()]
    return members if len(members) >= count else ()


def _fields(value: Any) -> dict[str, Any]:
    """Returns the field values of a model or dataclass, under each key that its data may use."""
    kind = type(value)
    if hasattr(kind, "__struct_fields__"):
        names = zip(kind.__struct_encode_fields__, kind.__struct_fields__, strict=True)
        return {key: getattr(value, name, None) for key, name in names}
    if dataclasses.is_dataclass(kind):
        by_name = {
            field.name: getattr(value, field.name, None) for field in dataclasses.fields(kind)
        }
    elif library_of(kind) and hasattr(kind, "model_fields"):
        by_name = dict(value)
    else:
        return {}
    declared = getattr(kind, "__pydantic_fields__", None) or getattr(kind, "model_fields", {})
    aliases = {field.serialization_alias or field.alias: name for name, field in declared.items()}
    by_alias = {
        alias: by_name[name] for alias, name in aliases.items() if alias and name in by_name
    }
    return by_name | by_alias
