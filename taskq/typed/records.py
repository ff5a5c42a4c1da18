"""Shapes of classes with named fields: dataclasses, classes of attrs, named tuples and TypedDict.

Fields that a reader does not know are no error: the writer may be a newer version of the program.
"""

from __future__ import annotations

import contextlib
import dataclasses
import inspect
import json
from collections.abc import Iterable, Mapping, Sequence
from types import MemberDescriptorType
from typing import Any

from taskq.primitives.exact import all_exact
from taskq.typed.declarations import declared_annotations, declared_signature
from taskq.typed.difference import Change, Difference, differences, field_names, is_equal, judge
from taskq.typed.reading import Reading, changes, current, is_generated
from taskq.typed.schemas import Definitions, JsonSchema, record
from taskq.typed.shape import Changed, ClassShape, Mismatch, Shape, at, kind_of, unreadable
from taskq.typed.untyped import UNTYPED


class RecordShape(ClassShape):
    """A class with fields. `define` follows later, as a field may be of the class itself."""

    def __init__(self, kind: Any, names: Iterable[str]) -> None:
        super().__init__(kind)
        self.names = list(names)
        self._fields: Mapping[str, Shape] = {}

    def define(self, fields: Mapping[str, Shape]) -> None:
        """Sets the shapes of the fields."""
        self._fields = fields
        self.keys = frozenset(fields)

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

    def schema(self, definitions: Definitions) -> JsonSchema:
        def make() -> JsonSchema:
            return self._schema(
                {name: one.schema(definitions) for name, one in self._fields.items()}
            )

        return definitions.named(self, self.title, make)

    def _schema(self, fields: dict[str, JsonSchema]) -> JsonSchema:
        raise NotImplementedError


class Dataclass(RecordShape):
    """A dataclass, or a class of attrs. It travels as a dict."""

    def __init__(self, kind: Any, fields: Sequence[Any]) -> None:
        super().__init__(kind, (one.name for one in fields))
        # The name in `__init__` of each field that it takes. attrs leaves out leading underscores.
        omitted = "_" if hasattr(kind, "__attrs_attrs__") else ""
        self._parameters = {
            one.name: getattr(one, "alias", one.name.lstrip(omitted)) for one in fields if one.init
        }
        # What `__init__` takes and an object does not keep, and of that what it needs.
        others = [
            one
            for name, one in declared_signature(kind).parameters.items()
            if name not in self._parameters.values() and name not in self.names
            if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)
        ]
        self._has_init_vars = bool(others)
        self._lost = [one.name for one in others if one.default is one.empty]
        self._is_passive = _is_passive(kind, self.names)
        # The default of each field, or what stands for its factory or for none.
        self._defaults = {one.name: one.default for one in fields}

    def write(self, value: Any) -> Any:
        if self._lost:
            problem = f"is required by {self.title}, but is not a field; give it a default"
            raise Mismatch(problem, f".{self._lost[0]}")
        if not (self.owns(value) or self._is_twin(type(value))):
            self._refuse_subclass(value)
            if isinstance(value, dict) and (unknown := value.keys() - self._fields.keys()):
                raise Mismatch(f"is not a field of {self.title}", f".{min(map(str, unknown))}")
            value = self.read(all_exact(value))
        data = self._write_fields(value)
        if not self._is_passive:
            compared = field_names(value) or ()
            made = self._check(value, data, {name: data[name] for name in compared if name in data})
            for name, one in getattr(value, "__dict__", {}).items() if self._has_init_vars else ():
                if name not in data and not is_equal(one, getattr(made, name, None)):
                    judge([Difference(Change.LEFT_OUT, one, None, "", (self._kind, f".{name}"))])
        return data

    def _is_twin(self, kind: type) -> bool:
        """Whether it is the same class defined again: by a notebook, or in an imported script."""
        same_name = dataclasses.is_dataclass(kind) and kind.__qualname__ == self._kind.__qualname__
        return same_name and [field.name for field in dataclasses.fields(kind)] == self.names

    def read(self, data: Any) -> Any:
        if not isinstance(data, dict):
            raise self.other(data)
        fields = self._read_fields(data)
        if len(fields) == len(self._fields) or (reading := current.get()) is None:
            return self._build(fields)
        key = reading.key_of(data)
        known = reading.defaults.get(key, {})
        made = self._build(self._read_fields(known) | fields)
        data = known | data
        lacked = {name: getattr(made, name, None) for name in self._fields if name not in data}
        generated = {name: one for name, one in lacked.items() if one is not self._defaults[name]}
        if more := self._kept(generated, data):
            reading.defaults[key] = known | more
        if len(more) < len(generated) and self._changed(generated, data | more):
            reading.unstable = self.title
        return made

    def _kept(self, generated: dict[str, Any], data: dict[str, Any]) -> dict[str, Any]:
        """The data of those defaults that come back as they are."""
        found = {}
        for name, value in generated.items():
            with contextlib.suppress(Mismatch, TypeError, ValueError):  # such as a lock
                json.dumps(written := self._fields[name].write(value), default=bytes.hex)
                if is_generated(written):
                    found[name] = written
        changed = self._changed(generated, data | found) if found else ()
        return {name: one for name, one in found.items() if name not in changed}

    def _changed(self, values: dict[str, Any], data: dict[str, Any]) -> list[str]:
        """The names of the fields that get other values than these from the data."""
        try:
            again = self._build(Reading(checks_time=False)(self._read_fields, data))
        except Mismatch:
            return list(values)
        return [name for name in values if any(changes(values[name], getattr(again, name, None)))]

    def _build(self, fields: dict[str, Any]) -> Any:
        taken = {key: fields.pop(name) for name, key in self._parameters.items() if name in fields}
        made = self._make(taken)
        for name, value in fields.items():
            object.__setattr__(made, name, value)  # it may be frozen
        return made

    def _schema(self, fields: dict[str, JsonSchema]) -> JsonSchema:
        needed = _required_by(self._kind)
        return record(fields, [name for name, key in self._parameters.items() if key in needed])


def _required_by(kind: Any) -> list[str]:
    """The arguments without which a class makes no object."""
    parameters = declared_signature(kind).parameters.values()
    named = (one for one in parameters if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD))
    return [one.name for one in named if one.default is one.empty]


def _is_passive(kind: Any, names: list[str]) -> bool:
    """Whether a class only stores what it is given, so that its objects need not be read back."""
    methods = (kind.__new__, kind.__init__, kind.__setattr__)
    # The methods that `dataclass` writes have no file.
    files = {one.__code__.co_filename for one in methods if hasattr(one, "__code__")}
    attributes = {type(inspect.getattr_static(kind, name, None)) for name in names}
    has_setter = any(hasattr(one, "__set__") for one in attributes - {MemberDescriptorType})
    return files == {"<string>"} and not has_setter and not hasattr(kind, "__post_init__")


class NamedRow(RecordShape):
    """A named tuple. It travels as a list, like any tuple."""

    def write(self, value: Any) -> Any:
        if not isinstance(value, list | tuple) or len(value) > len(self._fields):
            raise self.other(value)
        if hasattr(value, "_fields") and type(value).__qualname__ != self._kind.__qualname__:
            problem = f"is {kind_of(value)}, but would arrive as {self.title}"
            raise Changed(problem, f"name {type(value).__name__} in the annotation")
        if not self.owns(value):
            value = self._make(dict(zip(self._fields, value, strict=False)))
        fields = self._write_fields(value)
        data = list(fields.values())
        if "_fields" not in vars(self._kind):  # a subclass, which may have its own `__new__`
            self._check(value, data, fields)
        return data

    def read(self, data: Any) -> Any:
        if not isinstance(data, list):
            raise self.other(data)
        return self._make(self._read_fields(dict(zip(self._fields, data, strict=False))))

    def _schema(self, fields: dict[str, JsonSchema]) -> JsonSchema:
        least = len(_required_by(self._kind))
        return {"type": "array", "prefixItems": list(fields.values()), "minItems": least}


class KeyedDict(RecordShape):
    """A TypedDict that must have the keys `required`. Keys that it does not name are kept."""

    def __init__(self, kind: Any, required: frozenset[str]) -> None:
        super().__init__(kind, declared_annotations(kind))
        self._required = required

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

    def _schema(self, fields: dict[str, JsonSchema]) -> JsonSchema:
        return record(fields, sorted(self._required))
