"""Shapes of the classes of pydantic and msgspec, which write and check their own values.

Neither library is imported unless the program uses it.
"""

from __future__ import annotations

import contextlib
import importlib
import inspect
import json
import threading
from collections.abc import Callable, Iterator
from functools import cached_property
from typing import Any, NamedTuple

from taskq.typed.difference import differences, is_equal, judge
from taskq.typed.model_schemas import PydanticInput, struct_input
from taskq.typed.order import sets_sorted
from taskq.typed.reading import Additions, Reading, changes, current, filled, lacking, parts_of
from taskq.typed.scalars import textual
from taskq.typed.schemas import ACCEPTS, Definitions, JsonSchema
from taskq.typed.shape import Changed, ClassShape, Mismatch, Shape, library_of, unreadable

_WITH_FIELDS = ("model-fields", "dataclass-args", "typed-dict")
_COMPLETE = "__pydantic_complete__"
# Held while classes are marked as incomplete.
_building = threading.Lock()


def model_shape(kind: type) -> Callable[[type, Any], Shape] | None:
    """If a class belongs to one of the two libraries: what makes its shape, given the class without
    and with its type arguments."""
    library = library_of(kind)
    if library == "pydantic":
        return _TableRow if getattr(kind, "model_config", {}).get("table") else _Pydantic
    return _Struct if library else None


class _Traits(NamedTuple):
    """What a class has, also in the classes that it holds."""

    # The names and aliases of fields with a `default_factory`.
    generated: set[str]
    has_sets: bool
    # Whether a date must lie in the future.
    is_timed: bool = False


class _Model(ClassShape):
    # The options of `unchecked` that write all fields, under each key that may be read.
    _WHOLE_FORMS: tuple[dict[str, Any], ...] = ({},)
    # The class with its type arguments.
    _annotation: Any

    def write(self, value: Any) -> Any:
        if not self.owns(value):
            self._refuse_subclass(value)
            # Not every class has objects of its own: an AwareDatetime is a datetime.
            form = textual(type(value))
            value = self.read(form.write(value) if form else value)
        try:
            return self._dump(value)
        except (TypeError, ValueError) as error:
            raise Mismatch(f"cannot be written: {error}") from None
        except (Mismatch, RecursionError):
            raise
        except Exception as error:
            raise unreadable(self.title, error) from error

    def read(self, data: Any) -> Any:
        value, reading = self._read(data), current.get()
        if reading is None:
            return value
        reading.is_timed |= self._traits.is_timed
        return self._with_defaults(reading, data, value) if self._traits.generated else value

    def _with_defaults(self, reading: Reading, data: Any, fresh: Any) -> Any:
        """The value with the defaults that the reading has. It learns those that it lacks."""
        key = reading.key_of(data)
        known = reading.defaults.get(key)
        first = self._read(data := filled(data, known)) if known else fresh
        if more := self._learned(data, first):
            data, reading.defaults[key] = filled(data, more), filled(known or {}, more)
        value = self._read(data)  # writing the first one has used up its iterators
        if any(changes(first, value)):
            reading.unstable = self.title
        if known or more:
            _keep_unset(fresh, value)
        return value

    def _learned(self, data: Any, value: Any) -> Additions:
        """The generated defaults that a value has and its data has not, if they come back as they
        are. All are tried together, and then field by field."""
        try:
            forms = [self.unchecked(value, **form) for form in self._WHOLE_FORMS]
        except (TypeError, ValueError):  # a class may be for reading only
            return {}
        found: Additions = {}
        for keys in (self._traits.generated, *([one] for one in sorted(self._traits.generated))):
            whole = filled(data, found) if found else data
            if not all(lacking(whole, one, self._traits.generated) for one in forms):
                break
            fitting = []
            for more in filter(None, (lacking(whole, one, keys) for one in forms)):
                with contextlib.suppress(Mismatch):
                    came, again = (self._read(filled(whole, more)) for _ in range(2))
                    varying = set(changes(came, again))
                    if varying.issuperset(changes(value, came)):
                        fitting.append((len(varying), more))
            if fitting:
                found = filled(found, min(fitting, key=lambda pair: pair[0])[1])
        return found

    def _read(self, data: Any) -> Any:
        # By way of JSON: a strict model takes a date as text only from there.
        try:
            text = json.dumps(data)
        except (TypeError, ValueError):
            raise self.other(data) from None
        return self._load(text)

    def _dump(self, value: Any) -> Any:
        """The data of a value, in the first form that comes back equal, or else in the best."""
        inexact, mismatches = [], []
        for form in self._forms(value):
            data = self.unchecked(value, **form)
            try:
                came = self._read(data)
            except Mismatch as mismatch:
                mismatches.append(mismatch)
                continue
            found = list(differences(value, came))
            if not found or is_equal(value, came):
                break
            if any(isinstance(one.sent, Iterator) for one in found):
                break  # it would be empty in the next form
            if "exclude" not in form:
                inexact.append((found, form, data, came))
        else:
            if not inexact:
                raise mismatches[0]
            found, form, data, came = min(reversed(inexact), key=lambda one: len(one[0]))
        again = self.unchecked(came, **form) if found else data
        if again != data:  # a second trip shows a validator that changes what became plain data
            found = [*found, *differences(came, self._read(again))]
        judge(found, is_stable=again == data)
        # A set in a field without an annotation is among the differences.
        return sets_sorted(data, value) if found or self._traits.has_sets else data

    def _forms(self, value: Any) -> list[dict[str, Any]]:
        """The options of `unchecked` to try."""
        return [{}]

    def _load(self, text: str) -> Any:
        raise NotImplementedError

    @cached_property
    def _traits(self) -> _Traits:
        """Found after the first read: until then the class may name undefined ones."""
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
        """The schema that its library writes, and that of all data that it may accept."""
        raise NotImplementedError


class _Struct(_Model):
    def __init__(self, kind: Any, annotation: Any) -> None:
        super().__init__(kind)
        self.keys = frozenset(kind.__struct_encode_fields__)
        self._msgspec = importlib.import_module("msgspec")
        self._annotation = annotation

    def unchecked(self, value: Any) -> Any:
        return json.loads(self._msgspec.json.encode(value))

    def _load(self, text: str) -> Any:
        try:
            return self._msgspec.json.decode(text, type=self._annotation)
        except self._msgspec.DecodeError as error:
            raise Mismatch(f"is not a valid {self.title}: {error}") from None
        except (TypeError, NameError) as error:
            raise Mismatch(f"is of {self.title}, which msgspec cannot read: {error}") from None

    @cached_property
    def _traits(self) -> _Traits:
        info = self._msgspec.inspect
        nodes, seen = [info.type_info(self._annotation)], set()
        for node in nodes:
            if id(node) not in seen:  # a class may hold itself
                seen.add(id(node))
                nodes += [
                    one for one in parts_of(node) if isinstance(one, tuple | info.Type | info.Field)
                ]
        fields = [one for one in nodes if isinstance(one, info.Field)]
        return _Traits(
            {one.encode_name for one in fields if one.default_factory is not info.NODEFAULT},
            any(isinstance(one, info.SetType | info.FrozenSetType) for one in nodes),
        )

    def _schemas(self, definitions: Definitions) -> tuple[JsonSchema, JsonSchema]:
        info = self._msgspec.inspect.type_info(self._annotation)
        return self._msgspec.json.schema(self._annotation), struct_input(info, definitions)


class _Pydantic(_Model):
    _WHOLE_FORMS = ({"by_alias": True}, {"by_alias": False})

    def __init__(self, kind: type, annotation: Any) -> None:
        super().__init__(kind)
        fields = getattr(kind, "model_fields", {})
        self.keys = frozenset(field.alias or name for name, field in fields.items())
        # A default is not validated: `tags: list[str] = ()` arrives equal only if it is left out.
        self._tuples = {name for name, one in fields.items() if isinstance(one.default, tuple)}
        self._pydantic = importlib.import_module("pydantic")
        self._annotation = annotation
        self._adapter = self._pydantic.TypeAdapter(annotation)
        knows_names = "by_name" in inspect.signature(self._adapter.validate_json).parameters
        self._options = {"by_name": True} if knows_names else {}
        # `Page(...)` is a value for the annotation `Page[Order]`.
        self._generic = getattr(kind, "__pydantic_generic_metadata__", {}).get("origin")

    def owns(self, value: Any) -> bool:
        return type(value) in (self._kind, self._generic)

    def unchecked(self, value: Any, **form: Any) -> Any:
        options = {"mode": "json", "round_trip": True, "warnings": False}
        return self._adapter.dump_python(value, **options, **form)

    def _forms(self, value: Any) -> list[dict[str, Any]]:
        # If possible, fields that were not set stay so. An alias may be for writing only. Unique
        # keys depend on this order, so it must not change.
        forms: list[dict[str, Any]] = [{"by_alias": True}, {"by_alias": False}]
        if _is_patch(value):
            forms.insert(0, {"by_alias": True, "exclude_unset": True})
        if self._tuples and (defaults := self._tuples - value.model_fields_set):
            forms.append({"by_alias": True, "exclude": defaults})
        return forms

    @cached_property
    def _traits(self) -> _Traits:
        nodes, generated = list(_nodes(self._adapter.core_schema)), set()
        for fields in (node["fields"] for node in nodes if node.get("type") in _WITH_FIELDS):
            if isinstance(fields, list):  # of a dataclass
                fields = {one["name"]: one for one in fields}
            for name, field in fields.items():
                if field["schema"].get("default_factory") not in (None, list, dict, set):
                    generated |= {name, field.get("serialization_alias", name)}
        has_sets = any(node.get("type") in ("set", "frozenset") for node in nodes)
        return _Traits(generated, has_sets, any(node.get("now_op") == "future" for node in nodes))

    @cached_property
    def _timeless(self) -> Any:
        """A validator for which no date must lie in the future."""
        schema = self._adapter.core_schema
        # For a class that is complete, pydantic would ignore the schema and use the class's own.
        classes = [node.get("cls") for node in _nodes(schema) if "schema" in node]
        complete = {one for one in classes if isinstance(one, type) and vars(one).get(_COMPLETE)}
        try:
            for one in complete:
                setattr(one, _COMPLETE, False)
            return importlib.import_module("pydantic_core").SchemaValidator(_timeless(schema))
        finally:
            for one in complete:
                setattr(one, _COMPLETE, True)

    def _load(self, text: str) -> Any:
        try:
            try:
                return self._adapter.validate_json(text, **self._options)
            except self._pydantic.ValidationError:
                reading = current.get()
                if reading is None or reading.checks_time or not self._traits.is_timed:
                    raise
                with _building:
                    validator = self._timeless
                return validator.validate_json(text, **self._options)
        except self._pydantic.ValidationError as error:
            first = error.errors()[0]
            place = "".join(f"[{one}]" if type(one) is int else f".{one}" for one in first["loc"])
            raise Mismatch(f"is not valid for {self.title}: {first['msg']}", place) from None

    def _schemas(self, definitions: Definitions) -> tuple[JsonSchema, JsonSchema]:
        usual, core = self._adapter.json_schema(), self._adapter.core_schema
        return usual, PydanticInput(list(_nodes(core)), definitions).of(core)


class _TableRow(_Pydantic):
    """A class of SQLModel with `table=True`. It validates nothing: a date would stay text."""

    def __init__(self, kind: Any, annotation: Any) -> None:
        super().__init__(kind, annotation)
        self._columns = {}
        for name, field in kind.model_fields.items():
            with contextlib.suppress(self._pydantic.PydanticUserError):  # an arbitrary class
                self._columns[name] = self._pydantic.TypeAdapter(field.annotation)

    def _dump(self, value: Any) -> Any:
        for name in self._columns:
            try:
                getattr(value, name, None)  # loads a column that a commit has expired
            except Exception as error:
                remedy = "refresh the row while its session is open, or pass its primary key"
                raise Changed("is not loaded", remedy, f".{name}") from error
        return super()._dump(value)

    def _load(self, text: str) -> Any:
        row = super()._load(text)
        for name, adapter in self._columns.items():
            # Data that does not fit stays, as in the class itself: an id may still be None.
            with contextlib.suppress(KeyError, TypeError, ValueError):
                setattr(row, name, adapter.validate_json(json.dumps(vars(row)[name]), strict=True))
        return row

    def _schemas(self, definitions: Definitions) -> tuple[JsonSchema, JsonSchema]:
        return self._adapter.json_schema(), {}


def _nodes(schema: Any) -> Iterator[dict[str, Any]]:
    """All dicts in a schema of pydantic."""
    if type(schema) is dict:
        yield schema
        schema = [one for key, one in schema.items() if key != "default" or "schema" not in schema]
    for one in schema if type(schema) in (list, tuple) else ():
        yield from _nodes(one)


def _timeless(schema: Any) -> Any:
    """A copy of a schema of pydantic without the constraints that dates lie in the future."""
    if type(schema) is dict:
        pairs = schema.items()
        return {key: _timeless(one) for key, one in pairs if (key, one) != ("now_op", "future")}
    return type(schema)(map(_timeless, schema)) if type(schema) in (list, tuple) else schema


def _keep_unset(fresh: Any, value: Any, owners: tuple[int, ...] = ()) -> None:
    """A default that was filled in does not count as set, for example for `exclude_unset`."""
    if type(fresh) is type(value) and id(value) not in owners:
        if (given := getattr(fresh, "__pydantic_fields_set__", None)) is not None:
            object.__setattr__(value, "__pydantic_fields_set__", given)
        for pair in zip(parts_of(fresh), parts_of(value), strict=False):
            _keep_unset(*pair, (*owners, id(value)))


def _is_patch(value: Any) -> bool:
    """Whether all fields of a model that were not set are None, also in the models that it holds.
    Other defaults must travel: they may be today's date, or tell the members of a union apart."""
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list | tuple | set | frozenset):
        return all(map(_is_patch, value))
    given = getattr(value, "model_fields_set", None)
    return given is None or all(
        _is_patch(one) if name in given else one is None for name, one in vars(value).items()
    )
