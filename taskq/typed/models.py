"""Shapes of the classes of pydantic and msgspec, which write and check their own values.

Neither library is imported unless the program uses it.
"""

from __future__ import annotations

import contextlib
import importlib
import inspect
import json
import sys
from collections.abc import Callable, Iterator
from typing import Any

from taskq.typed.difference import differences, is_equal, judge
from taskq.typed.scalars import textual
from taskq.typed.shape import Changed, ClassShape, Mismatch, Shape, unreadable


def model_shape(kind: type) -> Callable[[type, Any], Shape] | None:
    """If a class belongs to one of the two libraries: what makes its shape, given the class without
    and with its type arguments."""
    if "msgspec" in sys.modules and hasattr(kind, "__struct_fields__"):
        return _Struct
    marks = ("__get_pydantic_core_schema__", "__pydantic_validator__")
    if "pydantic" in sys.modules and any(hasattr(kind, mark) for mark in marks):
        return _TableRow if getattr(kind, "model_config", {}).get("table") else _Pydantic
    return None


class _Model(ClassShape):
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
                came = self.read(data)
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
            found = [*found, *differences(came, self.read(again))]
        judge(found, is_stable=again == data)
        return data

    def _forms(self, value: Any) -> list[dict[str, Any]]:
        """The options of `unchecked` to try."""
        return [{}]

    def _load(self, text: str) -> Any:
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


class _Pydantic(_Model):
    def __init__(self, kind: type, annotation: Any) -> None:
        super().__init__(kind)
        fields = getattr(kind, "model_fields", {})
        self.keys = frozenset(field.alias or name for name, field in fields.items())
        # A default is not validated: `tags: list[str] = ()` arrives equal only if it is left out.
        self._tuples = {name for name, one in fields.items() if isinstance(one.default, tuple)}
        self._pydantic = importlib.import_module("pydantic")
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

    def _load(self, text: str) -> Any:
        try:
            return self._adapter.validate_json(text, **self._options)
        except self._pydantic.ValidationError as error:
            first = error.errors()[0]
            place = "".join(f"[{one}]" if type(one) is int else f".{one}" for one in first["loc"])
            raise Mismatch(f"is not valid for {self.title}: {first['msg']}", place) from None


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
