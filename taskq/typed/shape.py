"""A shape: how the values of one annotation become plain data, and come back."""

from __future__ import annotations

import logging
import re
import sys
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from taskq.typed.placeholder import Placeholder
from taskq.typed.schemas import Definitions, JsonSchema

log = logging.getLogger("taskq.client")

# While it is set, messages leave out all that may be a part of a value: the keys of dicts, and what
# a class has said about it.
is_secret: ContextVar[bool] = ContextVar("taskq_is_secret", default=False)


class Mismatch(Exception):
    """A value does not fit its shape. The text is the place and the problem, such as
    `order.lines[2] is a str, not a Line`. It has no values: arguments may be secret."""

    def __init__(self, problem: str, place: str = "") -> None:
        super().__init__(problem)
        self.problem = problem
        self.place = place

    def __str__(self) -> str:
        if is_secret.get():
            place = re.sub(r"(?s)[.\[].*", "[...]", self.place)
            return f"{place} {self.problem.partition(': ')[0]}"
        return f"{self.place} {self.problem}"


class Changed(Mismatch):
    """A value would arrive as something else. Such an argument is never sent."""

    def __init__(self, problem: str, remedy: str, place: str = "") -> None:
        super().__init__(f"{problem}; {remedy}", place)


class Shape:
    """The values of one annotation. Both methods raise Mismatch."""

    # The annotation, for messages.
    title = "value"
    # Whether `read` returns something else than it is given.
    converts = True
    # The keys of the data, if that is a dict of fields. A union tells its members apart by them.
    keys: frozenset[str] | None = None

    def owns(self, value: Any) -> bool:
        """Whether the value is of the annotated class, whatever it holds."""
        return False

    def write(self, value: Any) -> Any:
        """The plain data of a value. Data that `read` takes is accepted as well."""
        raise NotImplementedError

    def read(self, data: Any) -> Any:
        """The value of plain data."""
        raise NotImplementedError

    def unchecked(self, value: Any) -> Any:
        """The data or the fields of a value that it owns, whether or not they can be read again."""
        return self.write(value)

    def member(self) -> Shape | None:
        """The shape of the members, if the values are lists or the like."""
        return None

    def other(self, value: Any) -> Mismatch:
        """The error for a value of another type."""
        return Mismatch(f"is {kind_of(value)}, not {_with_article(self.title)}")

    def schema(self, definitions: Definitions) -> JsonSchema:
        """The JSON Schema of its data. A check by it must accept all that `read` does."""
        return {}

    def key_form(self) -> str:
        """How a program without the annotation gets the data that `write` would give, which goes
        into a unique key: "plain" as it is, as an "integer", or by a format of JSON Schema. For a
        list it is that of the members. Empty if there is no way."""
        return ""


class ClassShape(Shape):
    """The objects of one class."""

    def __init__(self, kind: Any) -> None:
        self.title = kind.__name__
        self._kind = kind

    def owns(self, value: Any) -> bool:
        return type(value) is self._kind

    def _refuse_subclass(self, value: Any) -> None:
        if isinstance(value, self._kind):
            problem = f"is {kind_of(value)}, but would arrive as its base class {self.title}"
            raise Changed(problem, f"name {type(value).__name__} in the annotation")


def at(place: str, convert: Callable[[Any], Any], value: Any) -> Any:
    """Converts a part of a value. A Mismatch learns the place of that part."""
    try:
        return convert(value)
    except Mismatch as mismatch:
        if isinstance(value, Placeholder):
            return value
        mismatch.place = place + mismatch.place
        raise


def whole(place: str, convert: Callable[[Any], Any], value: Any) -> Any:
    """`at` for a value that is not part of another."""
    try:
        return at(place, convert, value)
    except RecursionError:
        raise Mismatch("is nested too deeply, or contains itself", place) from None


def unreadable(title: str, error: Exception) -> Changed:
    """The error for a value whose class raises an exception when it is made again."""
    problem = f"cannot be rebuilt: {title} raises {type(error).__name__}"
    return Changed(problem, "a validator or __post_init__ must also accept a finished value")


def library_of(kind: type) -> str:
    """The library that writes and checks the objects of a class; "" for none."""
    if "msgspec" in sys.modules and hasattr(kind, "__struct_fields__"):
        return "msgspec"
    marks = ("__get_pydantic_core_schema__", "__pydantic_validator__")
    is_marked = "pydantic" in sys.modules and any(hasattr(kind, mark) for mark in marks)
    return "pydantic" if is_marked else ""


def kind_of(value: Any) -> str:
    """The type of a value in words: "an int"."""
    return "None" if value is None else _with_article(type(value).__name__)


def _with_article(title: str) -> str:
    return f"an {title}" if title[0] in "aeioAEIO" else f"a {title}"
