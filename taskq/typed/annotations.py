"""Builds the shape for a type annotation.

A shape converts the values of one annotation to plain data (which JSON or msgpack can encode) and
back. `signature.py` uses this module for each parameter of a task and for its result.
"""

import dataclasses
import sys
import typing
from collections import Counter, OrderedDict, abc, defaultdict, deque
from collections.abc import Mapping
from enum import Enum
from types import GenericAlias, NoneType, SimpleNamespace, UnionType
from typing import Any, get_args, get_origin

from taskq.typed.containers import CollectionShape, DictShape, Nullable, TupleShape, UnionShape
from taskq.typed.declarations import declared_annotations
from taskq.typed.models import model_shape
from taskq.typed.records import Dataclass, KeyedDict, NamedRow, RecordShape
from taskq.typed.scalars import Base64, Derived, Enumeration, LiteralShape, Plain, Scalar, textual
from taskq.typed.shape import Shape
from taskq.typed.unannotated import Unannotated, Unpacked, Unresolved
from taskq.typed.untyped import FROZEN_DICTS, UNTYPED, Untyped

# Maps an annotated collection class to the concrete class that the function receives.
_COLLECTIONS: dict[type, type] = {
    list: list,
    tuple: tuple,
    set: set,
    frozenset: frozenset,
    deque: deque,
    abc.Sequence: list,
    abc.MutableSequence: list,
    abc.Collection: list,
    abc.Iterable: list,
    abc.Set: set,
    abc.MutableSet: set,
}
# Maps an annotated mapping class to the concrete class that the function receives.
_MAPPINGS: dict[type, type] = {
    dict: dict,
    OrderedDict: OrderedDict,
    Counter: Counter,
    abc.Mapping: dict,
    abc.MutableMapping: dict,
    defaultdict: dict,
    **{kind: kind for kind in FROZEN_DICTS},
}
# These qualifiers wrap a type without affecting its conversion. They are matched by name, because
# `typing_extensions` defines its own versions of some of them.
_WRAPPERS = {"Annotated", "Final", "Required", "NotRequired", "ReadOnly"}

# Maps each type variable of a generic class to the shape of its type argument.
_Variables = Mapping[Any, Shape]


def evaluate(
    annotation: object, global_names: dict[str, Any], local_names: dict[str, Any] | None = None
) -> Any:
    """Returns the annotation with its forward references resolved.

    Names are looked up in `local_names`, and then in `global_names`. If the evaluation fails, the
    result is an `Unresolved` shape that holds the reason.
    """
    # `get_type_hints` needs an object that has annotations.
    holder = SimpleNamespace(__annotations__={"it": annotation})
    try:
        hints = typing.get_type_hints(holder, global_names, local_names or {}, include_extras=True)
        return hints["it"]
    except Exception as error:  # noqa: BLE001 - an annotation may be any expression
        return Unresolved(str(error))


class Shapes:
    """Builds shapes for one codec, which is JSON or msgpack.

    `key_types` are the types that the codec allows as dict keys. A codec that allows `bytes` keys
    also allows `bytes` values. For any other codec, bytes are written in base64.
    """

    def __init__(self, key_types: tuple[type, ...]) -> None:
        self._key_types = key_types
        self.unannotated = Unannotated(key_types)
        # Caches the shapes of classes and type aliases. The key is the class or alias, followed by
        # the shapes of its type arguments. A shape is cached before it is complete, so that a
        # recursive type can refer to itself.
        self._named: dict[tuple[Any, ...], Shape] = {}

    def of(self, annotation: object, variables: _Variables | None = None) -> Shape:
        """Returns the shape for an evaluated annotation, or `unannotated` if it is unsupported."""
        variables = variables or {}
        if annotation is Any:
            return UNTYPED
        if isinstance(annotation, Unresolved):
            return Unresolved(annotation.reason, self._key_types)
        if isinstance(annotation, typing.TypeVar):
            if annotation in variables:
                return variables[annotation]
            return self._union(annotation.__constraints__ or (annotation.__bound__ or object,), {})
        if hasattr(annotation, "__supertype__"):  # NewType
            return self.of(evaluate(annotation.__supertype__, _names_of(annotation)))
        kind = get_origin(annotation) or annotation
        arguments = get_args(annotation)
        if arguments and getattr(kind, "__name__", "") in _WRAPPERS:
            return self.of(arguments[0], variables)
        if arguments and getattr(kind, "__name__", "") == "Mapped":
            # A SQLAlchemy column can be None until its row is flushed.
            return Nullable(self.of(arguments[0], variables))
        if packed := _packed_type(annotation):
            return Unpacked(self.of(packed, variables), self._key_types)
        if kind is typing.Literal:
            return LiteralShape(arguments, UNTYPED.write)
        if kind in (typing.Union, UnionType):
            return self._union(arguments, variables)
        members = [self.of(argument, variables) for argument in arguments if argument is not ...]
        if type(kind).__name__ == "TypeAliasType":
            return self._alias(kind, members)
        if not isinstance(kind, type):
            return self.unannotated
        if shape_class := model_shape(kind):
            return shape_class(kind, annotation)
        return self._scalar(kind) or self._container(kind, members) or self._record(kind, members)

    def _union(self, alternatives: tuple[Any, ...], variables: _Variables) -> Shape:
        """Returns the shape for a union of annotations."""
        members: list[Shape] = []
        for alternative in alternatives:
            # Skip exception classes. A function that processes a batch may return an exception to
            # fail one item, but that exception is not serialized as a value. Neither is a sentinel,
            # which stands for an omitted argument.
            is_sentinel = type(alternative).__name__.lower() == "sentinel"
            if alternative is not NoneType and not (_is_exception(alternative) or is_sentinel):
                members.append(self.of(alternative, variables))
        if not members:
            members = [self.unannotated]
        shape = members[0] if len(members) == 1 else UnionShape(members)
        return Nullable(shape) if NoneType in alternatives else shape

    def _scalar(self, kind: type) -> Shape | None:
        """Returns the shape for a class of single values, or None for any other class."""
        if kind in (NoneType, bool, int, float, str):
            return Plain(kind)
        if kind in (bytes, bytearray):
            if bytes not in self._key_types:
                return Base64(kind)
            if kind is bytes:
                return Plain(kind)
            return Scalar(kind, serialize=bytes, parse=kind, data_types=(bytes,))
        if issubclass(kind, Enum):
            return Enumeration(kind, UNTYPED.write)
        for base in (str, int, float):
            if issubclass(kind, base):
                return Derived(kind, base)
        return textual(kind)

    def _container(self, kind: type, members: list[Shape]) -> Shape | None:
        """Returns the shape for a collection or mapping class, or None for any other class."""
        first = members[0] if members else self.unannotated
        second = members[1] if len(members) > 1 else self.unannotated
        # A tuple has a fixed length only if it names several types. `tuple[int]` is treated as
        # `tuple[int, ...]`, which is what users often mean.
        if kind is tuple and len(members) > 1:
            return TupleShape(members)
        if kind in _COLLECTIONS:
            return CollectionShape(_COLLECTIONS[kind], first)
        if kind in _MAPPINGS:
            return DictShape(_MAPPINGS[kind], key=first, member=second, key_types=self._key_types)
        return None

    def _alias(self, alias: Any, members: list[Shape]) -> Shape:
        """Returns the shape for an alias that was defined by a `type` statement."""
        key = (alias, *members)
        if key not in self._named:
            # The alias may refer to itself before its shape is built. Such references get this
            # empty proxy. The finished shape's methods are copied into the proxy below.
            proxy = Shape()
            self._named[key] = proxy
            variables = dict(zip(alias.__type_params__, members, strict=False))
            try:
                value = evaluate(alias.__value__, _names_of(alias))
            except NameError as error:
                value = Unresolved(str(error))
            shape = self.of(value, variables)
            self._named[key] = shape
            vars(proxy).update(owns=shape.owns, write=shape.write, read=shape.read)
        return self._named[key]

    def _record(self, kind: type, members: list[Shape]) -> Shape:
        """Returns the shape for a class with named fields, or else `unannotated`."""
        key = (kind, *members)
        if key in self._named:
            return self._named[key]
        record = _empty_record(kind)
        if record is None:
            return self.unannotated
        self._named[key] = record
        variables = dict(zip(getattr(kind, "__parameters__", ()), members, strict=False))
        # Add the type arguments of generic base classes, as in `class Orders(Page[Order])`.
        for owner in kind.__mro__:
            for base in vars(owner).get("__orig_bases__", ()):
                parameters = getattr(get_origin(base), "__parameters__", ())
                for variable, argument in zip(parameters, get_args(base), strict=False):
                    variables.setdefault(variable, self.of(argument, variables))
        annotations = _fields_of(kind)
        fields = {}
        for name in record.names:
            shape = self.of(annotations.get(name, object), variables)
            # Treat a field such as `count: int = None` as optional. `...` stands for no default.
            defaults_to_none = getattr(kind, name, ...) is None
            fields[name] = Nullable(shape) if defaults_to_none else shape
        if isinstance(record, KeyedDict):
            record.further = self.of(_extra_items_of(kind), variables)
        record.define(fields)
        return record


def _packed_type(annotation: object) -> Any:
    """Returns the `T` of `Unpack[T]` or of `*T`, or None for any other annotation."""
    if isinstance(annotation, GenericAlias) and annotation.__unpacked__:
        return GenericAlias(tuple, get_args(annotation))
    is_unpack = getattr(get_origin(annotation), "__name__", "") == "Unpack"
    return get_args(annotation)[0] if is_unpack else None


def _empty_record(kind: Any) -> RecordShape | None:
    """Returns a shape for a TypedDict, named tuple, attrs class or dataclass, or else None.

    The caller must still define the shapes of the fields.
    """
    if hasattr(kind, "__required_keys__"):
        # This is a TypedDict. Python overlooks `NotRequired` inside a string annotation, and lists
        # such keys as required, so correct that. A key with an unresolved annotation also counts as
        # optional, because that annotation might contain `NotRequired`.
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
    if dataclasses.is_dataclass(kind):
        return Dataclass(kind, dataclasses.fields(kind))
    return None


def _extra_items_of(kind: Any) -> Any:
    """Returns the annotation that a TypedDict or one of its bases has for undeclared keys."""
    annotation = getattr(kind, "__extra_items__", None)
    # The default is `NoExtraItems`, of which `typing_extensions` has its own version.
    if annotation is not None and "NoExtraItems" not in repr(annotation):
        return evaluate(annotation, _names_of(kind))
    for base in getattr(kind, "__orig_bases__", ()):
        inherited = _extra_items_of(get_origin(base) or base)
        if inherited is not object:
            return inherited
    return object


def _is_exception(kind: Any) -> bool:
    """Returns whether `kind` is an exception class that has no serializable fields."""
    return isinstance(kind, type) and issubclass(kind, BaseException) and not _empty_record(kind)


def _fields_of(kind: type) -> dict[str, Any]:
    """Returns the evaluated annotations of a class and its bases, by field name."""
    annotations = {}
    for owner in reversed(kind.__mro__):
        # An annotation may refer to a nested class, to the class itself or to a type parameter.
        local_names = {name: item for name, item in vars(owner).items() if isinstance(item, type)}
        local_names[owner.__name__] = owner
        for parameter in getattr(owner, "__type_params__", ()):
            local_names[parameter.__name__] = parameter
        # attrs also accepts a type as an argument, as in `attr.ib(type=int)`.
        declared = {}
        for field in vars(owner).get("__attrs_attrs__", ()):
            if not field.inherited and field.type:
                declared[field.name] = field.type
        declared |= declared_annotations(owner)
        for name, annotation in declared.items():
            annotations[name] = evaluate(annotation, _names_of(owner), local_names)
    return annotations


def _names_of(definition: Any) -> dict[str, Any]:
    """Returns the global names of the module that defines a class or an alias."""
    return getattr(sys.modules.get(definition.__module__), "__dict__", {})


class ByClass(Untyped):
    """Writes each value as if it were annotated with its own class.

    This shape is used when the annotations are unavailable, because the function is defined in
    another program.
    """

    def __init__(self, key_types: tuple[type, ...]) -> None:
        self._key_types = key_types
        self._shapes: dict[type, Shape] = {}

    def write(self, value: object) -> Any:
        if isinstance(value, set | frozenset):
            return sorted(self.write(list(value)), key=repr)
        return super().write(value)

    def _write_object(self, value: object) -> Any:
        return self._shape_of(type(value)).write(value)

    def _shape_of(self, kind: type) -> Shape:
        if kind not in self._shapes:
            # Each class gets its own builder, so that no other thread can see an incomplete shape.
            shape = Shapes(self._key_types).of(kind)
            self._shapes[kind] = UNTYPED if isinstance(shape, Unannotated) else shape
        return self._shapes[kind]
