"""Finds the shape of an annotation."""

from __future__ import annotations

import dataclasses
import sys
import typing
from collections import Counter, OrderedDict, abc, defaultdict, deque
from collections.abc import Mapping
from enum import Enum
from types import NoneType, SimpleNamespace, UnionType
from typing import Any, get_args, get_origin

from taskq.typed.containers import CollectionShape, DictShape, Nullable, TupleShape, UnionShape
from taskq.typed.declarations import declared_annotations
from taskq.typed.models import model_shape
from taskq.typed.records import Dataclass, KeyedDict, NamedRow, RecordShape
from taskq.typed.scalars import Base64, Derived, Enumeration, LiteralShape, Plain, Scalar, textual
from taskq.typed.shape import Shape
from taskq.typed.untyped import UNTYPED, Unresolved, Untyped

# What is annotated -> what the function gets.
_COLLECTIONS: dict[type, type] = {
    **{kind: kind for kind in (list, tuple, set, frozenset, deque)},
    **dict.fromkeys((abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable), list),
    **dict.fromkeys((abc.Set, abc.MutableSet), set),
}
_TABLES: dict[type, type] = {
    **{kind: kind for kind in (dict, OrderedDict, Counter)},
    **dict.fromkeys((abc.Mapping, abc.MutableMapping, defaultdict), dict),
}
# They say nothing about the value. By name, as `typing_extensions` has some of its own.
_WRAPPERS = {"Annotated", "Final", "Required", "NotRequired", "ReadOnly"}

# The shapes of the type variables of a generic class.
_Variables = Mapping[Any, Shape]


def evaluate(annotation: Any, names: dict[str, Any], inner: dict[str, Any] | None = None) -> Any:
    """An annotation whose parts in quotes are looked up in `inner` and `names`. If that fails, a
    shape that says why."""
    holder = SimpleNamespace(__annotations__={"it": annotation})
    try:
        return typing.get_type_hints(holder, names, inner or {}, include_extras=True)["it"]
    except Exception as error:  # noqa: BLE001 - an annotation may be any expression
        return Unresolved(str(error))


class Shapes:
    """Makes shapes for a codec whose dicts have keys of `key_types`. If `bytes` is among them, the
    codec carries bytes as they are."""

    def __init__(self, key_types: tuple[type, ...]) -> None:
        self._key_types = key_types
        # Classes and aliases by their type arguments, also unfinished ones: they may hold
        # themselves.
        self._named: dict[tuple[Any, ...], Shape] = {}

    def of(self, annotation: Any, variables: _Variables | None = None) -> Shape:
        """The shape of an evaluated annotation. One that is not known counts as none."""
        variables = variables or {}
        if isinstance(annotation, Shape):
            return annotation
        if isinstance(annotation, typing.TypeVar):
            if annotation in variables:
                return variables[annotation]
            return self._union(annotation.__constraints__ or (annotation.__bound__ or Any,), {})
        if hasattr(annotation, "__supertype__"):  # NewType
            return self.of(evaluate(annotation.__supertype__, _names_of(annotation)))
        kind, arguments = get_origin(annotation) or annotation, get_args(annotation)
        if arguments and getattr(kind, "__name__", "") in _WRAPPERS:
            return self.of(arguments[0], variables)
        if arguments and getattr(kind, "__name__", "") == "Mapped":  # a column of SQLAlchemy
            return Nullable(self.of(arguments[0], variables))  # None until the row is flushed
        if kind is typing.Literal:
            return LiteralShape(arguments, UNTYPED.write)
        if kind in (typing.Union, UnionType):
            return self._union(arguments, variables)
        members = [self.of(one, variables) for one in arguments if one is not ...]
        if type(kind).__name__ == "TypeAliasType":
            return self._alias(kind, members)
        if not isinstance(kind, type):
            return UNTYPED
        if model := model_shape(kind):
            return model(kind, annotation)
        return self._scalar(kind) or self._container(kind, members) or self._record(kind, members)

    def _union(self, alternatives: tuple[Any, ...], variables: _Variables) -> Shape:
        # The results of a batch may be exceptions, which do not travel as values.
        values = [one for one in alternatives if one is not NoneType and not _is_exception(one)]
        members = [self.of(one, variables) for one in values] or [UNTYPED]
        shape = members[0] if len(members) == 1 else UnionShape(members)
        return Nullable(shape) if NoneType in alternatives else shape

    def _scalar(self, kind: type) -> Shape | None:
        if kind in (NoneType, bool, int, float, str):
            return Plain(kind)
        if kind in (bytes, bytearray):
            if bytes not in self._key_types:
                return Base64(kind)
            return Plain(kind) if kind is bytes else Scalar(kind, bytes, kind, (bytes,))
        if issubclass(kind, Enum):
            return Enumeration(kind, UNTYPED.write)
        base = next((one for one in (str, int, float) if issubclass(kind, one)), None)
        return Derived(kind, base) if base else textual(kind)

    def _container(self, kind: type, members: list[Shape]) -> Shape | None:
        first, second, *_ = *members, UNTYPED, UNTYPED
        # `tuple[int]` is often written for `tuple[int, ...]`.
        if kind is tuple and len(members) > 1:
            return TupleShape(members)
        if kind in _COLLECTIONS:
            return CollectionShape(_COLLECTIONS[kind], first)
        return DictShape(_TABLES[kind], first, second, self._key_types) if kind in _TABLES else None

    def _alias(self, alias: Any, members: list[Shape]) -> Shape:
        key = (alias, *members)
        if key not in self._named:
            self._named[key] = itself = Shape()  # stands for it in its own definition
            variables = dict(zip(alias.__type_params__, members, strict=False))
            try:
                value = evaluate(alias.__value__, _names_of(alias))
            except NameError as error:
                value = Unresolved(str(error))
            self._named[key] = shape = self.of(value, variables)
            vars(itself).update(owns=shape.owns, write=shape.write, read=shape.read)
        return self._named[key]

    def _record(self, kind: type, members: list[Shape]) -> Shape:
        key = (kind, *members)
        if key in self._named:
            return self._named[key]
        record = _empty_record(kind)
        if record is None:
            return UNTYPED
        self._named[key] = record
        variables = dict(zip(getattr(kind, "__parameters__", ()), members, strict=False))
        for owner in kind.__mro__:
            for base in vars(owner).get("__orig_bases__", ()):
                parameters = getattr(get_origin(base), "__parameters__", ())
                for variable, given in zip(parameters, get_args(base), strict=False):
                    variables.setdefault(variable, self.of(given, variables))
        annotations, fields = _fields_of(kind), {}
        for name in record.names:
            shape = self.of(annotations.get(name, Any), variables)
            fields[name] = Nullable(shape) if getattr(kind, name, ...) is None else shape
        record.define(fields)
        return record


def _empty_record(kind: Any) -> RecordShape | None:
    if hasattr(kind, "__required_keys__"):
        # The class itself does not see NotRequired in an annotation that is text.
        optional = {
            name
            for name, annotation in _fields_of(kind).items()
            if get_origin(annotation) is typing.NotRequired or isinstance(annotation, Unresolved)
        }
        return KeyedDict(kind, kind.__required_keys__ - optional)
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return NamedRow(kind, kind._fields)
    if hasattr(kind, "__attrs_attrs__"):
        return Dataclass(kind, kind.__attrs_attrs__)
    return Dataclass(kind, dataclasses.fields(kind)) if dataclasses.is_dataclass(kind) else None


def _is_exception(kind: Any) -> bool:
    return isinstance(kind, type) and issubclass(kind, BaseException) and not _empty_record(kind)


def _fields_of(kind: type) -> dict[str, Any]:
    """The evaluated annotations of a class and its bases."""
    found = {}
    for owner in reversed(kind.__mro__):
        inner = {name: one for name, one in vars(owner).items() if isinstance(one, type)}
        inner |= {one.__name__: one for one in (owner, *getattr(owner, "__type_params__", ()))}
        typed = (one for one in vars(owner).get("__attrs_attrs__", ()) if not one.inherited)
        declared = {one.name: one.type for one in typed if one.type} | declared_annotations(owner)
        for name, annotation in declared.items():
            found[name] = evaluate(annotation, _names_of(owner), inner)
    return found


def _names_of(thing: Any) -> dict[str, Any]:
    return getattr(sys.modules.get(thing.__module__), "__dict__", {})


class ByClass(Untyped):
    """The function is in another program. Each value is written as if its class were annotated."""

    def __init__(self, key_types: tuple[type, ...]) -> None:
        self._key_types = key_types
        self._shapes: dict[type, Shape] = {}

    def write(self, value: Any) -> Any:
        if isinstance(value, set | frozenset):
            return sorted(self.write(list(value)), key=repr)
        return super().write(value)

    def _write_object(self, value: Any) -> Any:
        return self._shape_of(type(value)).write(value)

    def _shape_of(self, kind: type) -> Shape:
        if kind not in self._shapes:
            # New Shapes for each class: threads must not see each other's unfinished ones.
            self._shapes[kind] = Shapes(self._key_types).of(kind)
        return self._shapes[kind]
