"""Shapes of the classes of pydantic and msgspec, which write and check their own values.

Neither library is imported unless the program uses it.
"""

from __future__ import annotations

import importlib
import inspect
import json
import sys
from typing import Any

from taskq.typed.scalars import textual
from taskq.typed.shape import Mismatch, Shape, kind_of

# What pydantic writes in place of a secret.
_MASK = "**********"


def is_model(kind: type) -> bool:
    """Whether a class belongs to one of the two libraries."""
    return _is_struct(kind) or _is_pydantic(kind)


def model(kind: type, annotation: Any) -> Shape:
    """The shape of such a class. `annotation` is the class with its type arguments, if any."""
    return (_Struct if _is_struct(kind) else _Pydantic)(kind, annotation)


def _is_struct(kind: type) -> bool:
    return "msgspec" in sys.modules and hasattr(kind, "__struct_fields__")


def _is_pydantic(kind: type) -> bool:
    marks = ("__get_pydantic_core_schema__", "__pydantic_validator__")
    return "pydantic" in sys.modules and any(hasattr(kind, mark) for mark in marks)


class _Model(Shape):
    def __init__(self, kind: type) -> None:
        self.title = kind.__name__
        self._kind = kind

    def owns(self, value: Any) -> bool:
        return type(value) is self._kind

    def write(self, value: Any) -> Any:
        if not self.owns(value):
            if isinstance(value, self._kind):
                text = f"is {kind_of(value)}, but would arrive as its base class {self.title}"
                raise Mismatch(text)
            # Not every class has objects of its own: an AwareDatetime is a datetime.
            form = textual(type(value))
            value = self.read(form.write(value) if form else value)
        try:
            return self._dump(value)
        except (TypeError, ValueError) as error:
            raise Mismatch(f"cannot be written: {error}") from None

    def read(self, data: Any) -> Any:
        # By way of JSON: a strict model takes a date as text only from there.
        try:
            text = json.dumps(data)
        except (TypeError, ValueError):
            raise self.other(data) from None
        return self._load(text)

    def _dump(self, value: Any) -> Any:
        """The data of a value, checked by reading it."""
        raise NotImplementedError

    def _load(self, text: str) -> Any:
        raise NotImplementedError


class _Struct(_Model):
    def __init__(self, kind: Any, annotation: Any) -> None:
        super().__init__(kind)
        self.keys = frozenset(kind.__struct_encode_fields__)
        self._msgspec = importlib.import_module("msgspec")
        self._decoder = self._msgspec.json.Decoder(annotation)

    def _dump(self, value: Any) -> Any:
        text = self._msgspec.json.encode(value)
        self._load(text)
        return json.loads(text)

    def _load(self, text: str) -> Any:
        try:
            return self._decoder.decode(text)
        except self._msgspec.DecodeError as error:
            raise Mismatch(f"is not a valid {self.title}: {error}") from None


class _Pydantic(_Model):
    def __init__(self, kind: type, annotation: Any) -> None:
        super().__init__(kind)
        fields = getattr(kind, "model_fields", {})
        self.keys = frozenset(field.alias or name for name, field in fields.items())
        self._pydantic = importlib.import_module("pydantic")
        self._adapter = self._pydantic.TypeAdapter(annotation)
        knows_names = "by_name" in inspect.signature(self._adapter.validate_json).parameters
        self._options = {"by_name": True} if knows_names else {}
        # `Page(...)` is a value for the annotation `Page[Order]`.
        self._generic = getattr(kind, "__pydantic_generic_metadata__", {}).get("origin")

    def owns(self, value: Any) -> bool:
        return type(value) in (self._kind, self._generic)

    def _dump(self, value: Any) -> Any:
        # The first form that comes back equal. If possible, fields that were not set stay so. An
        # alias may be for writing only.
        forms = ((True, True), (True, False), (False, False))
        readable, mismatches = [], []
        for by_alias, exclude_unset in forms:
            if exclude_unset and not _is_patch(value):
                continue
            data = self._adapter.dump_python(
                value,
                mode="json",
                by_alias=by_alias,
                exclude_unset=exclude_unset,
                round_trip=True,
                warnings=False,
            )
            try:
                if self.read(data) == value:
                    return data
                readable.append(data)
            except Mismatch as mismatch:
                mismatches.append(mismatch)
        if not readable:
            raise mismatches[0]
        if _MASK in json.dumps(readable[-1]):
            raise Mismatch("holds a secret, which pydantic writes as stars")
        return readable[-1]

    def _load(self, text: str) -> Any:
        try:
            return self._adapter.validate_json(text, **self._options)
        except self._pydantic.ValidationError as error:
            first = error.errors()[0]
            place = "".join(f"[{one}]" if type(one) is int else f".{one}" for one in first["loc"])
            raise Mismatch(f"is not valid for {self.title}: {first['msg']}", place) from None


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
