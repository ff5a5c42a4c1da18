"""Shapes of classes with named fields: dataclasses, classes of attrs, named tuples and TypedDict.

Fields that a reader does not know are no error: the writer may be a newer version of the program.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from types import MemberDescriptorType
from typing import Any

from taskq.primitives.exact import all_exact
from taskq.typed.declarations import declared_annotations, declared_signature
from taskq.typed.difference import Change, Difference, differences, field_names, is_equal, judge
from taskq.typed.shape import Changed, Mismatch, Shape, as_base, at, kind_of, unreadable
from taskq.typed.untyped import UNTYPED


class RecordShape(Shape):
    """A class with fields. `define` follows later, as a field may be of the class itself."""

    def __init__(self, kind: Any) -> None:
        self.title = kind.__name__
        self._kind = kind
        self._fields: Mapping[str, Shape] = {}

    def names(self) -> list[str]:
        """The fields that travel."""
        raise NotImplementedError

    def define(self, fields: Mapping[str, Shape]) -> None:
        """Sets the shapes of the fields."""
        self._fields = fields
        self.keys = frozenset(fields)

    def owns(self, value: Any) -> bool:
        return type(value) is self._kind

    def unchecked(self, value: Any) -> Any:
        return {name: getattr(value, name) for name in self._fields if hasattr(value, name)}

    def _write_fields(self, value: Any) -> dict[str, Any]:
        fields = self.unchecked(value).items()
        return {name: at(f".{name}", self._fields[name].write, one) for name, one in fields}

    def _check(self, value: Any, data: Any, fields: Mapping[str, Any]) -> Any:
        """Returns an object made from its `data`, as the worker will make it. Raises Changed if the
        class's own code changes one of the `fields`, which are given as data, too."""
        try:
            made = self.read(data)
        except Mismatch:
            raise
        except Exception as error:
            raise unreadable(self.title, error) from error
        for name, written in fields.items():
            place, came = f".{name}", getattr(made, name, None)
            found = next(differences(getattr(value, name), came, place), None)
            # The shape of a field may convert it: a tuple without an annotation, for example.
            again = at(place, self._fields[name].write, came) if found else written
            changes = {one.change for one in differences(written, again)}
            if found and changes:
                change = Change.ORDER if changes == {Change.ORDER} else Change.VALUE
                judge([found._replace(change=change, field=(self._kind, place))], is_stable=False)
        return made

    def _read_fields(self, data: Mapping[str, Any]) -> dict[str, Any]:
        return {
            name: at(f".{name}", shape.read, data[name])
            for name, shape in self._fields.items()
            if name in data
        }

    def _make(self, fields: Mapping[str, Any]) -> Any:
        try:
            return self._kind(**fields)
        except (TypeError, ValueError, AssertionError) as error:  # also of `__post_init__`
            raise Mismatch(f"is not a valid {self.title}: {error}") from None


class Dataclass(RecordShape):
    """It travels as a dict."""

    def __init__(self, kind: Any) -> None:
        super().__init__(kind)
        # By field: its name in `__init__`, or None if that does not take it.
        self._parameters = self._parameters_of(kind)
        # What `__init__` takes and an object does not keep, and of that what it needs.
        others = [
            one
            for name, one in declared_signature(kind).parameters.items()
            if name not in self._parameters.values() and name not in self._parameters
            if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)
        ]
        self._has_init_vars = bool(others)
        self._lost = [one.name for one in others if one.default is one.empty]
        self._is_passive = _is_passive(kind)

    def _parameters_of(self, kind: Any) -> dict[str, str | None]:
        return {one.name: one.name if one.init else None for one in dataclasses.fields(kind)}

    def names(self) -> list[str]:
        return list(self._parameters)

    def write(self, value: Any) -> Any:
        if self._lost:
            problem = f"is required by {self.title}, but is not a field; give it a default"
            raise Mismatch(problem, f".{self._lost[0]}")
        if not (self.owns(value) or self._is_twin(type(value))):
            if isinstance(value, self._kind):
                raise as_base(value, self.title)
            if isinstance(value, dict) and (unknown := value.keys() - self._fields.keys()):
                raise Mismatch(f"is not a field of {self.title}", f".{min(map(str, unknown))}")
            value = self.read(all_exact(value))
        data = self._write_fields(value)
        if not self._is_passive:
            compared = field_names(value) or ()
            made = self._check(value, data, {name: data[name] for name in compared if name in data})
            if self._has_init_vars:
                left_out = [
                    Difference(Change.LEFT_OUT, one, None, "", (self._kind, f".{name}"))
                    for name, one in getattr(value, "__dict__", {}).items()
                    if name not in data and not is_equal(one, getattr(made, name, None))
                ]
                judge(left_out)
        return data

    def _is_twin(self, kind: type) -> bool:
        """Whether it is the same class defined again: by a notebook, or in an imported script."""
        same_name = dataclasses.is_dataclass(kind) and kind.__qualname__ == self._kind.__qualname__
        return same_name and [field.name for field in dataclasses.fields(kind)] == self.names()

    def read(self, data: Any) -> Any:
        if not isinstance(data, dict):
            raise self.other(data)
        fields = self._read_fields(data)
        made = self._make(
            {key: one for name, one in fields.items() if (key := self._parameters[name])}
        )
        for name, value in fields.items():
            if self._parameters[name] is None:
                object.__setattr__(made, name, value)  # it may be frozen
        return made


def _is_passive(kind: Any) -> bool:
    """Whether it is a dataclass that only stores what it is given."""
    if not dataclasses.is_dataclass(kind) or hasattr(kind, "__post_init__"):
        return False
    owners = [vars(owner) for owner in kind.__mro__[:-1]]  # type: ignore[union-attr]
    methods = [
        own[name]
        for own in owners
        for name in ("__init__", "__new__", "__setattr__")
        if name in own
    ]
    attributes = [own.get(one.name) for own in owners for one in dataclasses.fields(kind)]
    # The methods that `dataclass` writes have no file.
    files = {getattr(getattr(one, "__code__", None), "co_filename", "") for one in methods}
    return files == {"<string>"} and not any(
        hasattr(one, "__set__") and not isinstance(one, MemberDescriptorType) for one in attributes
    )


class Attrs(Dataclass):
    """A class of the library attrs. It travels as a dict."""

    def _parameters_of(self, kind: Any) -> dict[str, str | None]:
        return {
            one.name: getattr(one, "alias", one.name.lstrip("_")) if one.init else None
            for one in kind.__attrs_attrs__
        }


class NamedRow(RecordShape):
    """A named tuple. It travels as a list, like any tuple."""

    def names(self) -> list[str]:
        return list(self._kind._fields)

    def write(self, value: Any) -> Any:
        if not isinstance(value, list | tuple) or len(value) > len(self._fields):
            raise self.other(value)
        if hasattr(value, "_fields") and type(value).__qualname__ != self._kind.__qualname__:
            problem = f"is {kind_of(value)}, but would arrive as {self.title}"
            raise Changed(problem, f"name {type(value).__name__} in the annotation")
        row = (
            value if self.owns(value) else self._make(dict(zip(self._fields, value, strict=False)))
        )
        fields = self._write_fields(row)
        data = list(fields.values())
        if "_fields" not in vars(self._kind):  # a subclass, which may have its own `__new__`
            self._check(row, data, fields)
        return data

    def read(self, data: Any) -> Any:
        if not isinstance(data, list):
            raise self.other(data)
        return self._make(self._read_fields(dict(zip(self._fields, data, strict=False))))


class KeyedDict(RecordShape):
    """A TypedDict that must have the keys `required`. Keys that it does not name are kept."""

    def __init__(self, kind: Any, required: frozenset[str]) -> None:
        super().__init__(kind)
        self._required = required

    def names(self) -> list[str]:
        return list(declared_annotations(self._kind))

    def define(self, fields: Mapping[str, Shape]) -> None:
        super().define(fields)
        self.converts = any(shape.converts for shape in fields.values())

    def owns(self, value: Any) -> bool:
        return isinstance(value, dict) and self._required <= value.keys() <= self._fields.keys()

    def write(self, value: Any) -> Any:
        return {key: at(f"[{key!r}]", shape.write, value[key]) for key, shape in self._of(value)}

    def read(self, data: Any) -> Any:
        return {key: at(f"[{key!r}]", shape.read, data[key]) for key, shape in self._of(data)}

    def _of(self, table: Any) -> list[tuple[str, Shape]]:
        if not isinstance(table, dict):
            raise self.other(table)
        if missing := self._required - table.keys():
            raise Mismatch("is missing", f"[{min(missing)!r}]")
        return [(key, self._fields.get(key, UNTYPED)) for key in table]
