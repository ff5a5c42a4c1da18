"""Defines the shapes for pydantic and msgspec classes.

A shape converts the values of one annotation: `write` returns plain data that JSON or msgpack can
encode, and `read` rebuilds the value. Here the libraries do the conversion. The shapes add two
guarantees:

- A value is read back before it is sent, to check that it would arrive unchanged.
- Within a `Reading` (see `reading.py`), generated defaults such as random ids are recorded. A
  workflow then gets the same value each time it reads the same data.

Neither library is imported unless the program already uses it.
"""

import contextlib
import importlib
import inspect
import json
import threading
from collections.abc import Callable, Iterable, Iterator
from datetime import date, datetime
from decimal import Decimal
from functools import cached_property
from itertools import chain, repeat
from types import GenericAlias
from typing import Any, NamedTuple
from uuid import UUID

from taskq.typed.columns import Columns, Unsuitable
from taskq.typed.difference import Change, Difference, differences, field_names, is_equal, judge
from taskq.typed.lazy_text import json_default
from taskq.typed.model_schemas import PydanticInput, struct_input
from taskq.typed.multidicts import refuse_repeated_keys
from taskq.typed.notes import has_notes
from taskq.typed.order import sets_sorted
from taskq.typed.reading import Additions, Reading, changes, current, filled, lacking, parts_of
from taskq.typed.scalars import textual
from taskq.typed.schemas import ACCEPTS, Definitions, JsonSchema
from taskq.typed.shape import (
    MANY,
    Changed,
    ClassShape,
    Mismatch,
    Shape,
    library_of,
    old_conversions,
    unreadable,
)
from taskq.typed.unset import add_unset_notes, apply_unset_notes
from taskq.typed.zones import with_all_zone_notes, with_zone_notes, with_zones

# The types of the nodes in a pydantic core schema that have fields.
_WITH_FIELDS = ("model-fields", "dataclass-args", "typed-dict")
# Common types that cannot contain a model.
_SCALARS = frozenset({type(None), bool, int, float, str, date, datetime, Decimal, UUID})
# The errors that a value can cause. Converting the values one by one raises them again, with their
# place. Any other error may have come from a signal, as a soft timeout does, and must not be lost.
_ERRORS_OF_VALUES = (
    Mismatch,
    Unsuitable,
    ArithmeticError,
    AttributeError,
    LookupError,
    NameError,
    RecursionError,
    TypeError,
    ValueError,
)
# The attribute that tells whether pydantic has finished building a class.
_COMPLETE = "__pydantic_complete__"
# This lock is held while `_timeless_validator` temporarily modifies pydantic classes.
_building = threading.Lock()
_json_text = json.JSONEncoder(default=json_default).encode


def model_shape(kind: type) -> Callable[[type, Any], Shape] | None:
    """Returns the shape class for a pydantic or msgspec class, or None for any other class.

    The shape's constructor takes the class and the full annotation, including any type arguments.
    """
    library = library_of(kind)
    if library == "pydantic":
        return _TableRow if getattr(kind, "model_config", {}).get("table") else _Pydantic
    return _Struct if library else None


class _Traits(NamedTuple):
    """The features of a model, or of its nested models, that need special handling."""

    # The names and aliases of fields with a `default_factory`.
    generated: set[str]
    has_sets: bool
    # Whether any field is a datetime or a time, which may have a time zone.
    has_times: bool
    # Whether any field requires a date in the future.
    is_timed: bool = False
    # Whether any field of a pydantic model has a default, and so may be unset.
    has_defaults: bool = False


class _RoundTrip(NamedTuple):
    """The outcome of serializing a value and reading it back."""

    differences: list[Difference]
    # The serialization options that produced `data`, such as `{"by_alias": True}`.
    form: dict[str, Any]
    data: Any
    arrived: Any


class _Model(ClassShape):
    """The logic that the shapes for pydantic and msgspec share.

    Subclasses implement `unchecked(value, **form)`, which serializes a value without reading it
    back. A "form" is a dict of the library's serialization options, such as `{"by_alias": True}`.
    """

    # The forms that write every field. A class may need several, such as one by alias and one by
    # name, to cover every key that it accepts.
    _WHOLE_FORMS: tuple[dict[str, Any], ...] = ({},)
    # The class with its type arguments.
    _annotation: Any
    # Whether the class has fields, and the library alone builds its instances.
    _is_plain_class = True

    def write(self, value: object) -> Any:
        if not self.owns(value):
            self._refuse_subclass(value)
            refuse_repeated_keys(value)
            # The value is not an instance, so validate it as if it were received data. Such data
            # must be plain. So a datetime passed for `AwareDatetime`, for example, is first
            # converted to a string.
            text_shape = textual(type(value))
            value = self.read(text_shape.write(value) if text_shape else value)
        if self._is_plain_class and _has_many(value) and (written := self.write_all([value])):
            return written[0]
        try:
            return self._dump(value)
        except (TypeError, ValueError) as error:
            if not old_conversions.get():
                _refuse_binary(value)
            raise Mismatch(f"cannot be written: {error}") from None
        except Mismatch, RecursionError:
            raise
        except Exception as error:
            raise unreadable(self.title, error) from error

    def write_all(self, values: list[Any]) -> list[Any] | None:
        if not self._is_plain_class or set(map(type, values)) != {self._kind}:
            return None
        try:
            sent = Columns(values)
            forms = self._first_forms(values, sent)
            data = [
                self.unchecked(value, **form) for value, form in zip(values, forms, strict=True)
            ]
            if not sent.equals(Columns(self._load_all(_json_text(data)))):
                return None
        except _ERRORS_OF_VALUES:
            return None
        except Exception as error:
            raise unreadable(self.title, error) from error
        if self._traits.has_sets:
            data = list(map(sets_sorted, data, values, strict=True))
        if sent.has_unset:
            for member, value, form in zip(data, values, forms, strict=True):
                self._note_unset(member, value, form)
        return with_all_zone_notes(data, values, sent.moments) if self._traits.has_times else data

    def _first_forms(self, values: list[Any], columns: Columns) -> list[dict[str, Any]]:
        """Returns the preferred form of each value. It depends only on the unset fields."""
        if columns.has_unset:
            return [self._forms(value)[0] for value in values]
        return [self._forms(values[0])[0]] * len(values)

    def read_all(self, data: list[Any]) -> list[Any] | None:
        if not self._is_plain_class:
            return None
        try:
            first = self._read(data[0])  # This resolves the forward references for `_traits`.
            if current.get() is not None and (self._traits.generated or self._traits.is_timed):
                return None  # The `Reading` has to see each value.
            rest = self._load_all(_json_text(data[1:]))
        except _ERRORS_OF_VALUES:
            return None
        return [first, *map(self._with_notes, rest, data[1:], strict=True)]

    def read(self, data: object) -> Any:
        value = self._read(data)
        reading = current.get()
        if reading is None:
            return value
        if self._traits.is_timed:
            reading.is_timed = True
        return self._with_defaults(reading, data, value) if self._traits.generated else value

    def _with_defaults(self, reading: Reading, data: object, fresh: object) -> Any:
        """Reads the data with the defaults recorded in `reading`, and records any new defaults.

        `fresh` is the value that was read without the recorded defaults.
        """
        key = reading.key_of(data)
        recorded = reading.defaults.get(key)
        first_read = fresh
        if recorded:
            data = filled(data, recorded)
            first_read = self._read(data)
        new_defaults = self._generated_defaults(data, first_read)
        if new_defaults:
            data = filled(data, new_defaults)
            reading.defaults[key] = filled(recorded or {}, new_defaults)
        # `_generated_defaults` has serialized `first_read`, exhausting its iterators. Read again.
        value = self._read(data)
        if any(changes(first_read, value)):
            # Two reads still differ, so a default could not be recorded. Report this class's name.
            reading.unstable = self.title
        if recorded or new_defaults:
            _keep_unset(fresh, value)
        return value

    def _generated_defaults(self, data: object, value: object) -> Additions:
        """Returns the serialized defaults that were generated when `value` was read from `data`.

        Only defaults that can be read back unchanged are returned. All fields are tried together
        first, and then one at a time.
        """
        try:
            dumps = [self.unchecked(value, **form) for form in self._WHOLE_FORMS]
        except TypeError, ValueError:  # The class may not support serialization.
            return {}
        generated = self._traits.generated
        single_keys = [{key} for key in sorted(generated)]
        defaults: Additions = {}
        for keys in (generated, *single_keys):
            extended = filled(data, defaults) if defaults else data
            # `lacking` returns the generated defaults that `dump` has and `extended` does not.
            needs_defaults = all(lacking(extended, dump, generated) for dump in dumps)
            if not needs_defaults:
                break
            candidates = []
            for dump in dumps:
                additions = lacking(extended, dump, keys)
                if not additions:
                    continue
                with contextlib.suppress(Mismatch):
                    first = self._read(filled(extended, additions))
                    second = self._read(filled(extended, additions))
                    # Test the additions by reading twice. Parts that differ between the reads are
                    # still being generated. All other parts must equal those of `value`.
                    varying = set(changes(first, second))
                    if varying.issuperset(changes(value, first)):
                        candidates.append((len(varying), additions))
            if candidates:
                # Choose the additions that leave the fewest varying parts.
                _, best = min(candidates, key=lambda candidate: candidate[0])
                defaults = filled(defaults, best)
        return defaults

    def _read(self, data: object) -> Any:
        # Convert to JSON first, because a strict model accepts a date as a string only from JSON.
        try:
            text = _json_text(data)
        except TypeError, ValueError:
            raise self.wrong_type(data) from None
        return self._with_notes(self._load(text), data)

    def _with_notes(self, value: object, data: object) -> Any:
        """Applies the notes of `data` to the value that the library has read from it."""
        traits = self._traits
        if not ((traits.has_times or traits.has_defaults) and has_notes(data)):
            return value
        if traits.has_defaults:
            apply_unset_notes(value, data)
        return with_zones(value, data) if traits.has_times else value

    def _dump(self, value: object) -> Any:
        """Serializes a value. Raises Changed if it would arrive with an unacceptable difference."""
        changed_parts, form, data, arrived = self._best_round_trip(value)
        # If anything has changed, serialize the arrived value again to see if the data is stable.
        second_data = self.unchecked(arrived, **form) if changed_parts else data
        if second_data != data:
            # Where an object arrived as plain data, only its change of type has been noticed. To
            # see whether a validator also changes that data, compare with a second round trip.
            changed_parts = [*changed_parts, *differences(arrived, self._read(second_data))]
        judge(self._with_remade(changed_parts, data, arrived), is_stable=second_data == data)
        # Sort sets, so that equal values produce identical data. `has_sets` misses a set in an
        # untyped field. Such a set arrives as a list, however, and so appears in `changed_parts`.
        if changed_parts or self._traits.has_sets:
            data = sets_sorted(data, value)
        self._note_unset(data, value, form)
        return with_zone_notes(data, value) if self._traits.has_times else data

    def _note_unset(self, data: object, value: object, form: dict[str, Any]) -> None:
        if self._traits.has_defaults and "exclude_unset" not in form and not old_conversions.get():
            add_unset_notes(data, value)

    def _with_remade(
        self, changed_parts: list[Difference], data: object, arrived: object
    ) -> list[Difference]:
        """Reclassifies the omitted attributes that each instance makes, such as a connection."""
        if all(part.change is not Change.LEFT_OUT for part in changed_parts):
            return changed_parts
        varying = {part.place for part in differences(arrived, self._read(data))}
        return [
            part._replace(change=Change.REMADE)
            if part.change is Change.LEFT_OUT and part.place in varying and "._" in part.place
            else part
            for part in changed_parts
        ]

    def _best_round_trip(self, value: object) -> _RoundTrip:
        """Tries each form, and returns the first exact round trip, or else the closest one."""
        inexact = []
        mismatches = []
        for form in self._forms(value):
            data = self.unchecked(value, **form)
            try:
                arrived = self._read(data)
            except Mismatch as mismatch:
                mismatches.append(mismatch)
                continue
            trip = _RoundTrip(list(differences(value, arrived)), form, data, arrived)
            if not trip.differences or is_equal(value, arrived):
                return trip
            if any(isinstance(difference.sent, Iterator) for difference in trip.differences):
                return trip  # The iterator is exhausted, so the next form would write it as empty.
            # A form that omits default values is acceptable only if it is exact.
            if "exclude" not in form:
                inexact.append(trip)
        if not inexact:
            raise mismatches[0]
        # `min` returns the first of equal items. Reverse the list, so that the later form wins a
        # tie.
        inexact.reverse()
        return min(inexact, key=lambda trip: len(trip.differences))

    def _forms(self, value: object) -> list[dict[str, Any]]:
        """Returns the forms to try for a value, in order of preference."""
        return [{}]

    def _load(self, text: str) -> Any:
        """Builds a validated value from a JSON string. Raises Mismatch if the input is invalid."""
        raise NotImplementedError

    def _load_all(self, text: str) -> list[Any]:
        """Builds validated values from a JSON array. Invalid input raises a ValueError."""
        raise NotImplementedError

    @cached_property
    def _traits(self) -> _Traits:
        """Inspects the class. Use it only after a read has resolved the forward references."""
        raise NotImplementedError

    def schema(self, definitions: Definitions) -> JsonSchema:
        def make() -> JsonSchema:
            try:
                usual, accepted = self._schemas(definitions)
            except Exception:  # noqa: BLE001 - a class without a schema accepts anything
                return {}
            return definitions.adopt(self._annotation, usual) | {ACCEPTS: accepted}

        return definitions.named(self._annotation, self.title, make)

    def _schemas(self, definitions: Definitions) -> tuple[JsonSchema, JsonSchema]:
        """Returns the library's own JSON Schema, and a wider one for all the accepted input."""
        raise NotImplementedError


class _Struct(_Model):
    """The shape for a `msgspec.Struct`."""

    def __init__(self, kind: Any, annotation: object) -> None:
        super().__init__(kind)
        self.keys = frozenset(kind.__struct_encode_fields__)
        self._msgspec = importlib.import_module("msgspec")
        self._annotation = annotation

    def unchecked(self, value: object) -> Any:
        return json.loads(self._msgspec.json.encode(value, enc_hook=json_default))

    def _load(self, text: str) -> Any:
        try:
            return self._msgspec.json.decode(text, type=self._annotation)
        except self._msgspec.DecodeError as error:
            raise Mismatch(f"is not a valid {self.title}: {error}") from None
        except (TypeError, NameError) as error:
            raise Mismatch(f"is of {self.title}, which msgspec cannot read: {error}") from None

    def _load_all(self, text: str) -> list[Any]:
        list_annotation = GenericAlias(list, (self._annotation,))
        try:
            values: list[Any] = self._msgspec.json.decode(text, type=list_annotation)
        except self._msgspec.DecodeError as error:  # In older versions, it is no ValueError.
            raise ValueError(error) from None
        return values

    @cached_property
    def _traits(self) -> _Traits:
        info = self._msgspec.inspect
        nodes = [info.type_info(self._annotation)]
        seen = set()
        # Walk the type breadth-first. The list grows during the loop.
        for node in nodes:
            if id(node) not in seen:  # The class may be recursive.
                seen.add(id(node))
                nodes += [
                    part
                    for part in parts_of(node)
                    if isinstance(part, tuple | info.Type | info.Field)
                ]
        fields = [node for node in nodes if isinstance(node, info.Field)]
        return _Traits(
            generated={
                field.encode_name for field in fields if field.default_factory is not info.NODEFAULT
            },
            has_sets=any(isinstance(node, info.SetType | info.FrozenSetType) for node in nodes),
            has_times=any(isinstance(node, info.DateTimeType | info.TimeType) for node in nodes),
        )

    def _schemas(self, definitions: Definitions) -> tuple[JsonSchema, JsonSchema]:
        info = self._msgspec.inspect.type_info(self._annotation)
        return self._msgspec.json.schema(self._annotation), struct_input(info, definitions)


class _Pydantic(_Model):
    """The shape for a class that pydantic validates."""

    _WHOLE_FORMS = ({"by_alias": True}, {"by_alias": False})

    def __init__(self, kind: type, annotation: object) -> None:
        super().__init__(kind)
        fields = getattr(kind, "model_fields", {})
        self.keys = frozenset(field.alias or name for name, field in fields.items())
        # The fields whose default is a tuple, as in `tags: list[str] = ()`. If that default were
        # sent, it would arrive as a list. If it is omitted, the receiver gets the same tuple.
        self._tuples = {name for name, field in fields.items() if isinstance(field.default, tuple)}
        self._pydantic = importlib.import_module("pydantic")
        self._annotation = annotation
        self._is_plain_class = issubclass(kind, self._pydantic.BaseModel)
        self._adapter = self._pydantic.TypeAdapter(annotation)
        supports_by_name = "by_name" in inspect.signature(self._adapter.validate_json).parameters
        self._options = {"by_name": True} if supports_by_name else {}
        # The generic class, if any. A plain `Page` is accepted for the annotation `Page[Order]`.
        self._generic = getattr(kind, "__pydantic_generic_metadata__", {}).get("origin")

    def owns(self, value: object) -> bool:
        return type(value) in (self._kind, self._generic)

    def unchecked(self, value: object, **form: Any) -> Any:
        options = {"mode": "json", "round_trip": True, "warnings": False}
        return self._adapter.dump_python(value, **options, **form)

    def _forms(self, value: Any) -> list[dict[str, Any]]:
        # Prefer a form that omits the fields that the caller did not set. Also try field names
        # instead of aliases, because a class may write an alias that it cannot read.
        # Do not reorder the forms. That would change the data, and thereby the keys by which
        # duplicate tasks are detected.
        forms: list[dict[str, Any]] = [{"by_alias": True}, {"by_alias": False}]
        if _can_omit_unset(value):
            forms.insert(0, {"by_alias": True, "exclude_unset": True})
        if self._tuples:
            unset_tuples = self._tuples - value.model_fields_set
            if unset_tuples:
                forms.append({"by_alias": True, "exclude": unset_tuples})
        return forms

    @cached_property
    def _traits(self) -> _Traits:
        nodes = list(_nodes(self._adapter.core_schema))
        generated = set()
        for node in nodes:
            if node.get("type") not in _WITH_FIELDS:
                continue
            fields = node["fields"]
            if isinstance(fields, list):  # A dataclass has a list of fields instead of a dict.
                fields = {field["name"]: field for field in fields}
            for name, field in fields.items():
                # The factories of empty containers always produce the same value.
                if field["schema"].get("default_factory") not in (None, list, dict, set):
                    generated |= {name, field.get("serialization_alias", name)}
        has_sets = any(node.get("type") in ("set", "frozenset") for node in nodes)
        is_timed = any(node.get("now_op") == "future" for node in nodes)
        has_times = any(node.get("type") in ("datetime", "time") for node in nodes)
        has_defaults = any(node.get("type") == "default" for node in nodes)
        return _Traits(generated, has_sets, has_times, is_timed, has_defaults)

    @cached_property
    def _timeless_validator(self) -> Any:
        """Builds a validator that ignores "must be in the future" constraints on dates."""
        schema = self._adapter.core_schema
        # pydantic reuses the existing validator of a class that is marked as complete, and would
        # ignore the modified schema. So the mark is removed while the validator is built.
        classes = [node.get("cls") for node in _nodes(schema) if "schema" in node]
        complete = {
            kind for kind in classes if isinstance(kind, type) and vars(kind).get(_COMPLETE)
        }
        try:
            for kind in complete:
                setattr(kind, _COMPLETE, False)
            return importlib.import_module("pydantic_core").SchemaValidator(_timeless(schema))
        finally:
            for kind in complete:
                setattr(kind, _COMPLETE, True)

    def _load(self, text: str) -> Any:
        try:
            try:
                return self._adapter.validate_json(text, **self._options)
            except self._pydantic.ValidationError:
                reading = current.get()
                if reading is None or reading.checks_time or not self._traits.is_timed:
                    raise
                # A date that must be in the future may have passed since it was written. Retry
                # without that constraint.
                with _building:
                    validator = self._timeless_validator
                return validator.validate_json(text, **self._options)
        except self._pydantic.ValidationError as error:
            first = error.errors()[0]
            place = "".join(f"[{key}]" if type(key) is int else f".{key}" for key in first["loc"])
            raise Mismatch(f"is not valid for {self.title}: {first['msg']}", place) from None

    def _load_all(self, text: str) -> list[Any]:
        values: list[Any] = self._list_adapter.validate_json(text, **self._options)
        return values

    @cached_property
    def _list_adapter(self) -> Any:
        return self._pydantic.TypeAdapter(GenericAlias(list, (self._annotation,)))

    def _schemas(self, definitions: Definitions) -> tuple[JsonSchema, JsonSchema]:
        usual = self._adapter.json_schema()
        core = self._adapter.core_schema
        accepted = PydanticInput(list(_nodes(core)), definitions).of(core)
        return usual, accepted


class _TableRow(_Pydantic):
    """The shape for a SQLModel class with `table=True`.

    Such a class skips validation, so a date would arrive as a string. This shape therefore converts
    each column separately.
    """

    def __init__(self, kind: Any, annotation: object) -> None:
        super().__init__(kind, annotation)
        self._is_plain_class = False
        self._columns = {}
        for name, field in kind.model_fields.items():
            # Skip the columns whose type pydantic does not support.
            with contextlib.suppress(self._pydantic.PydanticUserError):
                self._columns[name] = self._pydantic.TypeAdapter(field.annotation)

    def _dump(self, value: object) -> Any:
        for name in self._columns:
            try:
                getattr(value, name, None)  # This reloads a column that expired at a commit.
            except Exception as error:
                remedy = "refresh the row while its session is open, or pass its primary key"
                raise Changed("is not loaded", remedy, f".{name}") from error
        return super()._dump(value)

    def _load(self, text: str) -> Any:
        row = super()._load(text)
        for name, adapter in self._columns.items():
            # Keep invalid data, as the class itself does. For example, an id may still be None.
            with contextlib.suppress(KeyError, TypeError, ValueError):
                column_json = json.dumps(vars(row)[name])
                setattr(row, name, adapter.validate_json(column_json, strict=True))
        return row

    def _schemas(self, definitions: Definitions) -> tuple[JsonSchema, JsonSchema]:
        return self._adapter.json_schema(), {}


def _has_many(model: object) -> bool:
    """Returns whether a field of a model is a long list or dict."""
    return any(type(part) in (list, tuple, dict) and len(part) >= MANY for part in parts_of(model))


def _refuse_binary(value: object, place: str = "", owners: tuple[int, ...] = ()) -> None:
    """Raises Changed if a model has bytes that are not UTF-8, which pydantic writes as text."""
    if isinstance(value, bytes | bytearray) and value.decode(errors="ignore").encode() != value:
        remedy = 'set ser_json_bytes="base64" and val_json_bytes="base64" in its model_config'
        raise Changed("has binary bytes, which its model writes as text", remedy, place)
    if id(value) not in owners:
        names = [f".{name}" for name in field_names(value) or ()]
        for name, part in zip(chain(names, repeat("[...]")), parts_of(value), strict=False):
            _refuse_binary(part, place + name, (*owners, id(value)))


def _nodes(schema: Any) -> Iterator[dict[str, Any]]:
    """Yields all the dicts in a pydantic core schema, except those in default values."""
    if type(schema) is dict:
        yield schema
        for key, child in list(schema.items()):
            is_default_value = key == "default" and "schema" in schema
            if not is_default_value:
                yield from _nodes(child)
    elif type(schema) in (list, tuple):
        for child in schema:
            yield from _nodes(child)


def _timeless(schema: Any) -> Any:
    """Returns a copy of a pydantic core schema without "must be in the future" constraints."""
    if type(schema) is dict:
        pairs = schema.items()
        return {key: _timeless(item) for key, item in pairs if (key, item) != ("now_op", "future")}
    if type(schema) in (list, tuple):
        return type(schema)(map(_timeless, schema))
    return schema


def _keep_unset(fresh: object, value: object, parent_ids: tuple[int, ...] = ()) -> None:
    """Copies pydantic's record of explicitly set fields from `fresh` to `value`, recursively.

    Otherwise, the recorded defaults would count as set, which would affect `exclude_unset`.
    """
    if type(fresh) is not type(value) or id(value) in parent_ids:
        return
    set_fields = getattr(fresh, "__pydantic_fields_set__", None)
    if set_fields is not None:
        object.__setattr__(value, "__pydantic_fields_set__", set_fields)
    for fresh_part, part in zip(parts_of(fresh), parts_of(value), strict=False):
        _keep_unset(fresh_part, part, (*parent_ids, id(value)))


def _can_omit_unset(value: object) -> bool:
    """Returns whether every unset field of a model and its nested models is None.

    Only then can the unset fields be omitted. Other defaults must be sent, because they may vary,
    like today's date, or may distinguish the members of a union.
    """
    parts: Iterable[object]
    # Containers come first, because some dicts look up or even create any attribute as a key.
    if isinstance(value, dict):
        parts = value.values()
    elif isinstance(value, (list, tuple, set, frozenset)):
        parts = value
    elif (set_fields := getattr(value, "model_fields_set", None)) is not None:
        parts = vars(value).values()
        for name, part in vars(value).items():
            if part is not None and name not in set_fields:
                return False
    else:
        return True
    return all(_can_omit_unset(part) for part in parts if type(part) not in _SCALARS)
