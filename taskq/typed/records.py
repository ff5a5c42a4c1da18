"""Defines the shapes for dataclasses, attrs classes, named tuples and TypedDicts.

A shape converts the values of one annotation: `write` returns plain data that JSON or msgpack can
encode, and `read` rebuilds the value. `shape.py` documents the methods.

Unknown fields in the data are not an error, because a newer version of the program may have written
them.
"""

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
from taskq.typed.multidicts import refuse_repeated_keys
from taskq.typed.notes import without_notes
from taskq.typed.reading import Reading, changes, current, is_generated
from taskq.typed.schemas import Definitions, JsonSchema, record
from taskq.typed.shape import (
    Changed,
    ClassShape,
    Mismatch,
    Shape,
    convert_part,
    kind_of,
    unreadable,
)

_ABSENT = object()


class RecordShape(ClassShape):
    """The base of the shapes for classes with named fields.

    The shapes of the fields are set later, by `define`, because a field may refer to the class
    itself.
    """

    def __init__(self, kind: Any, names: Iterable[str]) -> None:
        super().__init__(kind)
        self.names = list(names)
        self._fields: Mapping[str, Shape] = {}

    def define(self, fields: Mapping[str, Shape]) -> None:
        """Sets the shapes of the fields."""
        self._fields = fields
        self.keys = frozenset(fields)
        self.asks_for_plain = any(shape.asks_for_plain for shape in fields.values())

    def unchecked(self, value: object) -> Any:
        """Returns the value's fields by name, without converting or checking them."""
        return {name: getattr(value, name) for name in self._fields if hasattr(value, name)}

    def _write_fields(self, value: object) -> dict[str, Any]:
        data = {}
        for name, shape in self._fields.items():
            item = getattr(value, name, _ABSENT)
            if type(item) in shape.kept_types:
                data[name] = item
            elif item is not _ABSENT:
                data[name] = convert_part(f".{name}", shape.write, item)
        return data

    def _check(self, value: object, data: object, fields: Mapping[str, Any]) -> Any:
        """Rebuilds `value` from its `data`, as the worker will, and returns the new object.

        `fields` holds the serialized fields to verify. Raises Changed if the class's own code, such
        as `__post_init__`, modifies one of them.
        """
        try:
            instance = self.read(data)
        except Mismatch:
            raise
        except Exception as error:
            raise unreadable(self.title, error) from error
        for name, written in fields.items():
            place = f".{name}"
            arrived = getattr(instance, name, None)
            difference = next(differences(getattr(value, name), arrived, place), None)
            if difference is None:
                continue
            # A difference may be harmless, as when an untyped tuple becomes a list. To find out,
            # serialize the arrived field. If that gives other data, the class has modified it.
            rewritten = convert_part(place, self._fields[name].write, arrived)
            data_changes = {part.change for part in differences(written, rewritten)}
            if data_changes:
                change = Change.ORDER if data_changes == {Change.ORDER} else Change.VALUE
                difference = difference._replace(change=change, field=(self._kind, place))
                judge([difference], is_stable=False)
        return instance

    def _read_fields(self, data: Mapping[str, Any]) -> dict[str, Any]:
        fields = {}
        for name, shape in self._fields.items():
            item = data.get(name, _ABSENT)
            if type(item) in shape.kept_types:
                fields[name] = item
            elif item is not _ABSENT:
                fields[name] = convert_part(f".{name}", shape.read, item)
        return fields

    def _make(self, fields: Mapping[str, Any]) -> Any:
        """Calls the constructor. Raises Mismatch if it or `__post_init__` rejects a field."""
        try:
            return self._kind(**fields)
        except (TypeError, ValueError, AssertionError) as error:
            raise Mismatch(f"is not a valid {self.title}: {error}") from None

    def schema(self, definitions: Definitions) -> JsonSchema:
        def make() -> JsonSchema:
            return self._schema(
                {name: shape.schema(definitions) for name, shape in self._fields.items()}
            )

        return definitions.named(self, self.title, make)

    def _schema(self, fields: dict[str, JsonSchema]) -> JsonSchema:
        """Returns the JSON Schema of the class, given the schemas of its fields."""
        raise NotImplementedError


class Dataclass(RecordShape):
    """Converts an instance of a dataclass or an attrs class to a dict and back."""

    def __init__(self, kind: Any, fields: Sequence[Any]) -> None:
        super().__init__(kind, (field.name for field in fields))
        # Maps field names to the parameter names of `__init__`. attrs strips leading underscores.
        self._parameters: dict[str, str] = {}
        prefix = "_" if hasattr(kind, "__attrs_attrs__") else ""
        for field in fields:
            if field.init:
                self._parameters[field.name] = getattr(field, "alias", field.name.lstrip(prefix))
        self._takes_fields_by_name = self._parameters == {name: name for name in self.names}
        # "Init vars" are parameters of `__init__` that are not fields, so they are not serialized.
        init_vars = [
            parameter
            for parameter in _named_parameters(kind)
            if parameter.name not in self._parameters.values() and parameter.name not in self.names
        ]
        self._has_init_vars = bool(init_vars)
        self._required_init_vars = [
            parameter.name for parameter in init_vars if parameter.default is parameter.empty
        ]
        # Whether the class only stores its arguments, and so cannot alter them on arrival.
        self._is_passive = _is_passive(kind, self.names)
        # Each field's constant default, or a sentinel such as `dataclasses.MISSING` if it has none.
        self._defaults = {field.name: field.default for field in fields}

    def write(self, value: object) -> Any:
        if self._required_init_vars:
            problem = f"is required by {self.title}, but is not a field; give it a default"
            raise Mismatch(problem, f".{self._required_init_vars[0]}")
        if not (self.owns(value) or self._is_redefinition(type(value))):
            self._refuse_subclass(value)
            refuse_repeated_keys(value)
            if isinstance(value, dict):
                unknown = value.keys() - self._fields.keys()
                if unknown:
                    raise Mismatch(f"is not a field of {self.title}", f".{min(map(str, unknown))}")
            # The caller may have passed a dict of fields instead of an instance. `all_exact` turns
            # any subclasses of str, int and float in that dict into the built-in types.
            value = self.read(all_exact(value))
        data = self._write_fields(value)
        if not self._is_passive:
            compared = field_names(value) or ()
            compared_data = {name: data[name] for name in compared if name in data}
            instance = self._check(value, data, compared_data)
            if self._has_init_vars:
                self._check_attributes(value, instance, data)
        return data

    def _check_attributes(self, value: object, rebuilt: object, data: dict[str, Any]) -> None:
        """Judges each attribute that is not serialized and differs in the rebuilt object."""
        for name, attribute in getattr(value, "__dict__", {}).items():
            arrived = getattr(rebuilt, name, None)
            if name not in data and not is_equal(attribute, arrived):
                is_remade = not is_equal(arrived, getattr(self.read(data), name, None))
                change = Change.REMADE if is_remade else Change.LEFT_OUT
                place = f".{name}"
                judge([Difference(change, attribute, arrived, place, (self._kind, place))])

    def _is_redefinition(self, kind: type) -> bool:
        """Returns whether `kind` is another definition of this shape's class.

        That happens when a notebook cell runs again, or when a running script is also imported.
        """
        same_name = dataclasses.is_dataclass(kind) and kind.__qualname__ == self._kind.__qualname__
        return same_name and [field.name for field in dataclasses.fields(kind)] == self.names

    def read(self, data: object) -> Any:
        if not isinstance(data, dict):
            raise self.wrong_type(data)
        fields = self._read_fields(data)
        if len(fields) == len(self._fields):  # No field needs its default.
            return self._build(fields)
        reading = current.get()
        if reading is None:
            return self._build(fields)
        # A workflow is reading the data, and must get the same value each time. So defaults that a
        # factory generates, such as random ids, are recorded in its `Reading` and then reused.
        key = reading.key_of(data)
        recorded = reading.defaults.get(key, {})
        instance = self._build(self._read_fields(recorded) | fields)
        data = recorded | data
        defaults = {
            name: getattr(instance, name, None) for name in self._fields if name not in data
        }
        # A value that is not the field's constant default must have been generated.
        generated = {
            name: value for name, value in defaults.items() if value is not self._defaults[name]
        }
        new_defaults = self._serialize_defaults(generated, data)
        if new_defaults:
            reading.defaults[key] = recorded | new_defaults
        has_unrecorded = len(new_defaults) < len(generated)
        if has_unrecorded and self._changed(generated, data | new_defaults):
            # A default that could not be recorded changes with each read. Report this class's name.
            reading.unstable = self.title
        return instance

    def _serialize_defaults(
        self, generated: dict[str, Any], data: dict[str, Any]
    ) -> dict[str, Any]:
        """Serializes the generated defaults, omitting any that cannot be read back unchanged."""
        serialized = {}
        for name, value in generated.items():
            # Skip values that cannot be encoded, such as locks.
            with contextlib.suppress(Mismatch, TypeError, ValueError):
                written = without_notes(self._fields[name].write(value))
                json.dumps(written, default=bytes.hex)  # This only tests the encoding.
                if is_generated(written):
                    serialized[name] = written
        changed = self._changed(generated, data | serialized) if serialized else ()
        return {name: written for name, written in serialized.items() if name not in changed}

    def _changed(self, values: dict[str, Any], data: dict[str, Any]) -> list[str]:
        """Builds an object from `data`, and names its fields that differ from `values`."""
        try:
            reading = Reading(checks_time=False)
            rebuilt = self._build(reading(self._read_fields, data))
        except Mismatch:
            return list(values)
        return [name for name in values if any(changes(values[name], getattr(rebuilt, name, None)))]

    def _build(self, fields: dict[str, Any]) -> Any:
        """Creates an instance. Fields that `__init__` does not accept are assigned afterwards."""
        if self._takes_fields_by_name:
            return self._make(fields)
        arguments = {}
        for name, parameter in self._parameters.items():
            if name in fields:
                arguments[parameter] = fields.pop(name)
        instance = self._make(arguments)
        for name, value in fields.items():
            object.__setattr__(instance, name, value)  # This also works for a frozen class.
        return instance

    def _schema(self, fields: dict[str, JsonSchema]) -> JsonSchema:
        needed = _required_by(self._kind)
        required = [name for name, parameter in self._parameters.items() if parameter in needed]
        return record(fields, required)


def _named_parameters(kind: type) -> list[inspect.Parameter]:
    """Returns the parameters of a class's constructor, except `*args` and `**kwargs`."""
    variadic = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
    parameters = declared_signature(kind).parameters.values()
    return [parameter for parameter in parameters if parameter.kind not in variadic]


def _required_by(kind: type) -> list[str]:
    """Returns the names of the required parameters of a class's constructor."""
    parameters = _named_parameters(kind)
    return [parameter.name for parameter in parameters if parameter.default is parameter.empty]


def _is_passive(kind: Any, names: list[str]) -> bool:
    """Returns whether a class just stores its arguments, without running any custom code.

    Such a class cannot modify its fields, so `write` does not need to verify them.
    """
    methods = (kind.__new__, kind.__init__, kind.__setattr__)
    # The methods that `dataclass` generates have the file name "<string>".
    files = {method.__code__.co_filename for method in methods if hasattr(method, "__code__")}
    # Look for descriptors such as properties. The descriptors of `__slots__` are harmless.
    attribute_types = {type(inspect.getattr_static(kind, name, None)) for name in names}
    has_setter = any(hasattr(cls, "__set__") for cls in attribute_types - {MemberDescriptorType})
    return files == {"<string>"} and not has_setter and not hasattr(kind, "__post_init__")


class NamedRow(RecordShape):
    """Converts a named tuple to a list and back."""

    def write(self, value: object) -> Any:
        if not isinstance(value, list | tuple) or len(value) > len(self._fields):
            raise self.wrong_type(value)
        if hasattr(value, "_fields") and type(value).__qualname__ != self._kind.__qualname__:
            problem = f"is {kind_of(value)}, but would arrive as {self.title}"
            raise Changed(problem, f"name {type(value).__name__} in the annotation")
        if not self.owns(value):
            value = self._make(dict(zip(self._fields, value, strict=False)))
        fields = self._write_fields(value)
        data = list(fields.values())
        if "_fields" not in vars(self._kind):
            # This is a subclass of a named tuple, whose `__new__` may modify the fields.
            self._check(value, data, fields)
        return data

    def read(self, data: object) -> Any:
        if not isinstance(data, list):
            raise self.wrong_type(data)
        return self._make(self._read_fields(dict(zip(self._fields, data, strict=False))))

    def _schema(self, fields: dict[str, JsonSchema]) -> JsonSchema:
        required_count = len(_required_by(self._kind))
        return {"type": "array", "prefixItems": list(fields.values()), "minItems": required_count}


class KeyedDict(RecordShape):
    """Converts a TypedDict. The `required` keys must be present.

    Undeclared keys are kept, and `further` converts their values. Set it before calling `define`.
    """

    further: Shape

    def __init__(self, kind: Any, required: frozenset[str]) -> None:
        super().__init__(kind, declared_annotations(kind))
        self._required = required

    def define(self, fields: Mapping[str, Shape]) -> None:
        super().define(fields)
        self.converts = any(shape.converts for shape in (*fields.values(), self.further))

    def owns(self, value: object) -> bool:
        return isinstance(value, dict) and self._required <= value.keys() <= self._fields.keys()

    def write(self, value: Any) -> Any:
        refuse_repeated_keys(value)
        shapes = self._shapes_by_key(value)
        return {key: convert_part(f"[{key!r}]", shape.write, value[key]) for key, shape in shapes}

    def read(self, data: Any) -> Any:
        shapes = self._shapes_by_key(data)
        return {key: convert_part(f"[{key!r}]", shape.read, data[key]) for key, shape in shapes}

    def part(self, key: str | int) -> Shape:
        return self._fields.get(str(key), self.further)

    def _shapes_by_key(self, mapping: object) -> list[tuple[str, Shape]]:
        """Checks that a dict has the required keys, and returns each of its keys with a shape."""
        if not isinstance(mapping, dict):
            raise self.wrong_type(mapping)
        if missing := self._required - mapping.keys():
            raise Mismatch("is missing", f"[{min(missing)!r}]")
        return [(key, self._fields.get(key, self.further)) for key in mapping]

    def _schema(self, fields: dict[str, JsonSchema]) -> JsonSchema:
        return record(fields, sorted(self._required))
