"""Describes the arguments of a workflow's step, to tell apart calls that share a step name.

A checksum of the description is stored with the step, and compared when the workflow is replayed.
Arguments may be any objects, but equal arguments must have the same description in every process.
So only plain data is described by its value. Any other object, such as a database connection,
becomes "?". To keep replays fast, only part of a large value is described.
"""

import dataclasses
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from itertools import chain, combinations, islice
from pathlib import PurePath
from types import FunctionType, MethodType
from typing import Any
from uuid import UUID

from taskq.functions.interruption import SoftTimeout

# How many levels of nested containers are described.
_DEPTH_MAX = 3
# How many items of a list or tuple are described. For a list of records, such as a chat's history,
# only the first item is described.
_ITEM_COUNT_MAX = 10
# A dict or set with more members is described only by its length.
_MEMBER_COUNT_MAX = 50
# How many characters are kept at each end of a long text.
_TEXT_END_SIZE = 500
# How many selections of a call's keywords are tried. This covers all selections of eight keywords.
_SELECTION_COUNT_MAX = 256
_DESCRIBED_BY_REPR = frozenset({type(None), bool, float})
_SCALARS = _DESCRIBED_BY_REPR | {int, str}
# A class counts as mutable if it is unhashable, or is hashed by identity.
_MUTABLE_HASHES: tuple[object, ...] = None, object.__hash__
_PRINTABLE = UUID, Decimal, date, time, timedelta, PurePath


def describe_call(function: object, args: Sequence[object], kwargs: Mapping[str, object]) -> bytes:
    """Returns bytes that are equal for calls with equal arguments.

    Values that are bound to `function`, as by `partial` or a lambda, count as arguments.
    """
    if isinstance(function, partial):
        keywords = {**function.keywords, **kwargs}
        return describe_call(function.func, [*function.args, *args], keywords)
    parts = [_describe_argument(value) for value in (*_bound_values(function), *args)]
    if kwargs:
        parts += [f"{name}={_describe_argument(kwargs[name])}" for name in sorted(kwargs)]
    return ",".join(parts).encode("utf-8", "replace")


def describe_shorter_calls(
    args: Sequence[object], kwargs: Mapping[str, object], parameters: Iterable[str]
) -> Iterator[bytes]:
    """Yields the descriptions of the calls that have only some of these arguments.

    In all calls, as many arguments as possible are positional. `parameters` has their names.
    """
    positional = [_describe_argument(value) for value in args]
    named = list(zip(parameters, positional, strict=False))
    keywords = [(name, _describe_argument(value)) for name, value in kwargs.items()]
    for count in range(len(positional) + 1):
        # A call that omits a positional argument passes any later arguments as keywords.
        optional = [f"{name}={text}" for name, text in sorted([*named[count + 1 :], *keywords])]
        size_max = min(len(optional), len(args) + len(kwargs) - count - 1)
        sizes = range(size_max, -1, -1)
        selections = chain.from_iterable(combinations(optional, size) for size in sizes)
        for selection in islice(selections, _SELECTION_COUNT_MAX):
            yield ",".join([*positional[:count], *selection]).encode("utf-8", "replace")


def identifiers_in(values: Iterable[object], depth: int = _DEPTH_MAX) -> Iterator[str]:
    """Yields the texts, integers and ids in some values, as they would appear in a step's name."""
    for value in values:
        if isinstance(value, (str, int, *_PRINTABLE)):
            yield str(value)
        elif depth and isinstance(value, list | tuple):
            yield from identifiers_in(value[:_ITEM_COUNT_MAX], depth - 1)
        elif depth:
            fields = value if isinstance(value, dict) else _fields_of(value)
            yield from identifiers_in(islice(fields.values(), _MEMBER_COUNT_MAX), depth - 1)


class StepCalls:
    """Describes the calls of the steps in one run."""

    def __init__(self) -> None:
        # The objects whose methods have been used as steps, by id, with their first descriptions.
        # Keeping each object prevents the reuse of its id.
        self._owners: dict[int, tuple[object, bytes]] = {}

    def describe(
        self, function: object, args: Sequence[object], kwargs: Mapping[str, object]
    ) -> bytes:
        """Describes a call like `describe_call`, with one addition.

        For a method call without arguments, such as `order.pay`, the object is described instead,
        even if it is mutable. A step may change the object, and a replay would not repeat that
        change. So the object is described only once, and later calls reuse that description.
        """
        description = describe_call(function, args, kwargs)
        if description or type(function) is not MethodType:
            return description
        owner = function.__self__
        if id(owner) not in self._owners:
            self._owners[id(owner)] = owner, describe_call(None, [owner], {})
        _, description = self._owners[id(owner)]
        return description


def _bound_values(function: object) -> list[object]:
    """Returns the values bound to a function: `user` in `lambda: pay(user)` or in `user.pay`.

    Mutable values are left out. The step may change them, and a replay would not repeat that.
    """
    values: list[object] = []
    if type(function) is MethodType:
        values.append(function.__self__)
    elif type(function) is FunctionType and function.__name__ == "<lambda>":
        values += function.__defaults__ or ()
        for cell in function.__closure__ or ():
            with suppress(ValueError):  # The variable has no value yet.
                values.append(cell.cell_contents)
    return [value for value in values if type(value).__hash__ not in _MUTABLE_HASHES]


def _describe_argument(value: object) -> str:
    try:
        return _describe(value, _DEPTH_MAX)
    except SoftTimeout:  # The task's time limit can strike anywhere, and must not be swallowed.
        raise
    except Exception:  # noqa: BLE001 - a lazy object may be readable only inside the step
        return "?"


def _describe(value: Any, depth: int) -> str:
    # `isinstance` would force a lazy object, such as Django's `SimpleLazyObject`, to load.
    kind = type(value)
    if kind is int:
        return hex(value)
    if kind is str:
        return _describe_text(value)
    if kind is dict or kind is list:
        return _describe_container(value, depth - 1) if depth else "?"
    if kind in _DESCRIBED_BY_REPR:
        return repr(value)
    if issubclass(kind, Enum):
        return str(value.name)
    if issubclass(kind, str):
        return _describe_text(value)
    if issubclass(kind, bytes):
        return f"{len(value)}:{value[:_TEXT_END_SIZE].hex()}{value[-_TEXT_END_SIZE:].hex()}"
    if issubclass(kind, _PRINTABLE):
        return str(value)
    return _describe_container(value, depth - 1) if depth else "?"


def _describe_text(text: str) -> str:
    size = len(text)
    if size > 2 * _TEXT_END_SIZE:
        return f"{size}:{text[:_TEXT_END_SIZE]}{text[-_TEXT_END_SIZE:]}"
    return f"{size}:{text}"


def _describe_container(value: Any, depth: int) -> str:
    kind = type(value)
    is_list_of_records = kind is list and value and type(value[0]) not in _SCALARS
    if is_list_of_records:
        parts = [_describe(value[0], depth)]
    elif issubclass(kind, list | tuple):
        parts = [_describe(item, depth) for item in value[:_ITEM_COUNT_MAX]]
    elif not issubclass(kind, dict | set | frozenset):
        fields = _fields_of(value)
        return _describe_container(fields, depth) if fields else "?"
    elif len(value) > _MEMBER_COUNT_MAX:
        parts = []
    elif issubclass(kind, dict):
        parts = sorted(
            f"{_describe(key, depth)}:{_describe(item, depth)}" for key, item in value.items()
        )
    else:
        parts = sorted(_describe(member, depth) for member in value)
    return f"{len(value)}({','.join(parts)})"


def _fields_of(value: object) -> dict[str, object]:
    """Returns the fields of a dataclass, or of a model of Pydantic, attrs or msgspec.

    A field with a generated default, such as a random id, may differ in each run, and is left out.
    A field that still has its constant default is left out too, so that a deploy can add fields.
    """
    defaults = _defaults_of(type(value))
    fields = {name: getattr(value, name, None) for name in defaults}
    return {name: item for name, item in fields.items() if not _is_default(item, defaults[name])}


def _defaults_of(kind: Any) -> dict[str, Any]:
    """Returns the default of each field of a class, omitting fields with generated defaults."""
    missing = dataclasses.MISSING
    if dataclasses.is_dataclass(kind):
        fields = dataclasses.fields(kind)
        return {field.name: field.default for field in fields if field.default_factory is missing}
    if hasattr(kind, "__pydantic_validator__"):
        model_fields = getattr(kind, "model_fields", {}).items()
        return {
            name: field.default for name, field in model_fields if field.default_factory is None
        }
    if hasattr(kind, "__attrs_attrs__"):
        defaults = {field.name: field.default for field in kind.__attrs_attrs__}
        return {name: item for name, item in defaults.items() if not hasattr(item, "factory")}
    # For a struct of msgspec, only the required fields count.
    names = getattr(kind, "__struct_fields__", ())
    required_count = len(names) - len(getattr(kind, "__struct_defaults__", ()))
    return dict.fromkeys(names[:required_count], missing)


def _is_default(value: object, default: object) -> bool:
    if type(value) is not type(default):
        return False
    return _describe(value, depth=1) == _describe(default, depth=1)
