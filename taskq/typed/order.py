"""Gives equal values the same data, and the same text in a unique key, in every process.

Plain data does not say where its order means nothing: a set is a list in it. So `in_order` reads
the data side by side with the value that it stands for.
"""

from __future__ import annotations

import dataclasses
import json
from collections import OrderedDict, deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from taskq.typed.shape import library_of

_SETS = (set, frozenset)
_ROWS = (list, tuple, deque)
_SCALARS = (str, int, float, bytes, type(None))


def text_of(data: Any) -> str:
    """Compact JSON. Only the order of an OrderedDict counts."""
    if isinstance(data, dict):
        pairs = [f"{text_of(key)}:{text_of(value)}" for key, value in data.items()]
        return f"{{{','.join(pairs if type(data) is _Ordered else sorted(pairs))}}}"
    if isinstance(data, list | tuple):
        return f"[{','.join(map(text_of, data))}]"
    return repr(data) if isinstance(data, bytes) else json.dumps(data, ensure_ascii=False)


class _Ordered(dict[Any, Any]):
    """The data of an OrderedDict."""


def in_order(data: Any, given: Any, received: Any) -> Any:
    """The data of an argument with its sets sorted. `given` is the value of the submit, `received`
    the one that the function will get: either may have a set where the other has a list."""
    return _walk(_walk(data, [given], _by_repr), [received], _by_repr)


def sets_sorted(data: Any, value: Any) -> Any:
    """The data of a value with its sets sorted."""
    return _walk(data, [value], _by_repr)


def sets_as_lists(value: Any) -> Any:
    """A value without an annotation, with a sorted list in place of each set."""
    if isinstance(value, dict):
        return {key: sets_as_lists(one) for key, one in value.items()}
    if isinstance(value, _SETS):
        return sorted(map(sets_as_lists, value), key=repr)
    return list(map(sets_as_lists, value)) if isinstance(value, list | tuple) else value


def _walk(data: Any, values: Sequence[Any], rank: Callable[[Any], tuple[int, str]]) -> Any:
    """`data` stands for one of `values`: inside a set it is not known for which. Lists are sorted
    by `rank` where all of them have a set."""
    if not isinstance(data, list | tuple | dict):
        return data
    values = [_root(value) for value in values if not isinstance(value, _SCALARS)]
    if any(library_of(type(value)) for value in values):
        rank = _by_number
    if isinstance(data, dict):
        tables = [_members_by_key(value, data) for value in values]
        kind = _Ordered if values and all(type(one) is OrderedDict for one in values) else dict
        return kind(
            (key, _walk(one, [table[key] for table in tables if key in table], rank))
            for key, one in data.items()
        )
    if values and all(isinstance(value, _SETS) for value in values):
        members = [member for value in values for member in value]
        inner = members if any(map(_may_hold_sets, members)) else []
        found = [_walk(one, inner, rank) for one in data]
        if len(found) > max(map(len, values)):  # a list with repeats was given for the set
            found = list({text_of(one): one for one in found}.values())
        return sorted(found, key=rank)
    rows = [_members_by_place(value, len(data)) for value in values]
    if not all(rows):
        return data
    return [_walk(one, [row[place] for row in rows], rank) for place, one in enumerate(data)]


# The two orders of a set are those of the keys of version 0.2.0. The payload has the first. Inside
# a model, small whole numbers came in ascending order.


def _by_repr(data: Any) -> tuple[int, str]:
    return 0, repr(data)


def _by_number(data: Any) -> tuple[int, str]:
    return (data, "") if type(data) is int else _by_repr(data)


def _may_hold_sets(value: Any) -> bool:
    if isinstance(value, _SETS):
        return True
    members = value if isinstance(value, tuple) else _fields(value).values()
    return any(map(_may_hold_sets, members))


def _root(value: Any) -> Any:
    """A RootModel of pydantic has the data of its only field."""
    while getattr(type(value), "__pydantic_root_model__", False):
        value = value.root
    return value


def _members_by_key(value: Any, data: Mapping[Any, Any]) -> Mapping[Any, Any]:
    if not isinstance(value, Mapping):
        return _fields(value)
    # Keys may have become text, but they are in the same order.
    return dict(zip(data, value.values(), strict=True)) if len(value) == len(data) else {}


def _members_by_place(value: Any, count: int) -> Sequence[Any]:
    """Empty if they are not known."""
    if isinstance(value, _ROWS):
        return list(value) if len(value) == count else ()
    config = getattr(type(value), "__struct_config__", None)
    if config is None:
        return ()
    tag = [] if config.tag is None else [config.tag]  # a Struct of msgspec with `array_like`
    members = [*tag, *_fields(value).values()]
    return members if len(members) >= count else ()


def _fields(value: Any) -> dict[str, Any]:
    """The fields of a model or a dataclass, by each name that they may have in the data."""
    kind = type(value)
    if hasattr(kind, "__struct_fields__"):
        names = zip(kind.__struct_encode_fields__, kind.__struct_fields__, strict=True)
        return {written: getattr(value, name, None) for written, name in names}
    if dataclasses.is_dataclass(kind):
        found = {one.name: getattr(value, one.name, None) for one in dataclasses.fields(kind)}
    elif library_of(kind) and hasattr(kind, "model_fields"):
        found = dict(value)
    else:
        return {}
    declared = getattr(kind, "__pydantic_fields__", None) or getattr(kind, "model_fields", {})
    aliases = {one.serialization_alias or one.alias: name for name, one in declared.items()}
    return found | {
        alias: found[name] for alias, name in aliases.items() if alias and name in found
    }
