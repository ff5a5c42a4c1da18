"""Shapes of classes with named fields: dataclasses, named tuples and TypedDict.

Fields that a reader does not know are no error: the writer may be a newer version of the program.
"""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Mapping
from typing import Any

from taskq.typed.shape import Mismatch, Shape, at, kind_of
from taskq.typed.untyped import UNTYPED


class Record(Shape):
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

    def _write_fields(self, value: Any) -> dict[str, Any]:
        return {
            name: at(f".{name}", shape.write, getattr(value, name))
            for name, shape in self._fields.items()
            if hasattr(value, name)
        }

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


class Dataclass(Record):
    """It travels as a dict."""

    def __init__(self, kind: Any) -> None:
        super().__init__(kind)
        # Fields that `__init__` does not take.
        self._late = [field.name for field in dataclasses.fields(kind) if not field.init]
        # What `__init__` needs, and an object does not keep.
        self._lost = [
            name
            for name, one in inspect.signature(kind).parameters.items()
            if name not in self.names() and one.default is one.empty and "*" not in str(one)
        ]

    def names(self) -> list[str]:
        return [field.name for field in dataclasses.fields(self._kind)]

    def write(self, value: Any) -> Any:
        if self._lost:
            raise Mismatch(f"is needed to make {self.title}, but is no field", f".{self._lost[0]}")
        if self.owns(value) or self._is_twin(type(value)):
            return self._write_fields(value)
        if isinstance(value, self._kind):
            raise Mismatch(f"is {kind_of(value)}, but would arrive as its base class {self.title}")
        if isinstance(value, dict) and (unknown := value.keys() - self._fields.keys()):
            raise Mismatch(f"is not a field of {self.title}", f".{min(map(str, unknown))}")
        return self._write_fields(self.read(value))

    def _is_twin(self, kind: type) -> bool:
        """Whether it is the same class defined again: by a notebook, or in an imported script."""
        same_name = dataclasses.is_dataclass(kind) and kind.__qualname__ == self._kind.__qualname__
        return same_name and [field.name for field in dataclasses.fields(kind)] == self.names()

    def read(self, data: Any) -> Any:
        if not isinstance(data, dict):
            raise self.other(data)
        fields = self._read_fields(data)
        late = {name: fields.pop(name) for name in self._late if name in fields}
        made = self._make(fields)
        for name, value in late.items():
            object.__setattr__(made, name, value)  # it may be frozen
        return made


class NamedRow(Record):
    """A named tuple. It travels as a list, like any tuple."""

    def names(self) -> list[str]:
        return list(self._kind._fields)

    def write(self, value: Any) -> Any:
        if not isinstance(value, list | tuple) or len(value) > len(self._fields):
            raise self.other(value)
        row = self._make(dict(zip(self._fields, value, strict=False)))
        return list(self._write_fields(row).values())

    def read(self, data: Any) -> Any:
        if not isinstance(data, list):
            raise self.other(data)
        return self._make(self._read_fields(dict(zip(self._fields, data, strict=False))))


class KeyedDict(Record):
    """A TypedDict that must have the keys `required`. Keys that it does not name are kept."""

    def __init__(self, kind: Any, required: frozenset[str]) -> None:
        super().__init__(kind)
        self._required = required

    def names(self) -> list[str]:
        return list(self._kind.__annotations__)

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
