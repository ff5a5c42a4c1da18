"""Defines `Shape`, the base class of this package's converters, and the errors that they raise.

A shape converts the values of one type annotation to plain data and back. Plain data is what JSON
or msgpack can encode. For example, the shape for `date` writes a date as "2030-01-31".
"""

import logging
import re
import sys
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from taskq.typed.lazy_text import evaluated, is_lazy_text
from taskq.typed.placeholder import Placeholder
from taskq.typed.schemas import Definitions, JsonSchema

log = logging.getLogger("taskq.client")

# From this length on, converting the members of a collection at once is faster than one by one.
MANY = 8

# While this is true, error messages omit anything that could reveal part of a value: dict keys, and
# the details from a class's validators.
is_secret: ContextVar[bool] = ContextVar("taskq_is_secret", default=False)
# While this is true, values are converted as by taskq 0.6.0, which had no notes and let more values
# arrive changed. A workflow that has begun under those conversions needs them to replay.
old_conversions: ContextVar[bool] = ContextVar("taskq_old_conversions", default=False)


@contextmanager
def using_old_conversions() -> Iterator[None]:
    """Sets `old_conversions` within a block."""
    token = old_conversions.set(True)
    try:
        yield
    finally:
        old_conversions.reset(token)


class Mismatch(Exception):
    """Raised when a value does not match its annotation.

    The message is the `place` (a path within the value) followed by the `problem`. An example is
    `order.lines[2] is a str, not a Line`. The value itself is omitted, because it may be secret.
    """

    def __init__(self, problem: str, place: str = "") -> None:
        super().__init__(problem)
        self.problem = problem
        self.place = place

    def __str__(self) -> str:
        if is_secret.get():
            # Keep only the first name of the path, and the part of the problem before any colon.
            place = re.sub(r"(?s)[.\[].*", "[...]", self.place)
            return f"{place} {self.problem.partition(': ')[0]}"
        return f"{self.place} {self.problem}"


class Changed(Mismatch):
    """Raised when serialization would alter a value. Such an argument is never sent."""

    def __init__(self, problem: str, remedy: str, place: str = "") -> None:
        super().__init__(f"{problem}; {remedy}", place)


class Unstorable(Changed):
    """Raised when a part of a value would be lost under any annotation."""


class Shape:
    """Converts the values of one annotation to plain data and back."""

    # The name of the annotation in error messages.
    title = "value"
    # False if `read` only validates the data, and returns it unchanged.
    converts = True
    # True if the annotation contains `Any`, by which a program asks for plain data.
    asks_for_plain = False
    # The types whose values `write` and `read` return unchanged, so that a caller may skip them.
    kept_types: Container[type] = ()
    # The field names, if the data is a dict of fields. A union uses them to choose a member.
    keys: frozenset[str] | None = None

    def owns(self, value: object) -> bool:
        """Returns whether the value has the annotated class. Its contents are not checked."""
        return False

    def write(self, value: object) -> Any:
        """Converts a value to plain data. Raises Mismatch if it does not match the annotation.

        A value that is already in its serialized form is accepted, too.
        """
        raise NotImplementedError

    def read(self, data: object) -> Any:
        """Converts plain data to a value. Raises Mismatch if it does not match the annotation."""
        raise NotImplementedError

    def write_all(self, values: list[Any]) -> list[Any] | None:
        """Returns what `write` gives for each value, if the shape can convert them all at once.

        Otherwise it returns None, also if a value is invalid. `write` then names that value.
        """
        return None

    def read_all(self, data: list[Any]) -> list[Any] | None:
        """Does for `read` what `write_all` does for `write`."""
        return None

    def unchecked(self, value: object) -> Any:
        """Converts a value like `write`, but may skip the check that it can be read back.

        The value must have the annotated class. For a class with fields, the result may be a dict
        of the unconverted fields.
        """
        return self.write(value)

    def member(self) -> Shape | None:
        """Returns the shape of the items if the annotation is a collection, or else None."""
        return None

    def part(self, key: str | int) -> Shape | None:
        """Returns the shape at a key of a TypedDict or an index of a tuple, or else None."""
        return None

    def wrong_type(self, value: object) -> Mismatch:
        """Returns the error to raise for a value of the wrong type."""
        return Mismatch(f"is {kind_of(value)}, not {_with_article(self.title)}")

    def schema(self, definitions: Definitions) -> JsonSchema:
        """Returns the JSON Schema of the data. It must allow everything that `read` accepts."""
        return {}

    def key_form(self) -> str:
        """Returns the rule for normalizing this shape's data without access to the annotation.

        A task's unique key, which detects duplicate submits, is computed from the output of
        `write`. A program without the task's code, such as the REST gateway, must compute the same
        key from JSON input. The rule tells it how to imitate `write`:

        - "plain": use the data unchanged.
        - "integer": convert the data to an integer.
        - A JSON Schema format, such as "date": parse the data and format it again.
        - "": the output of `write` cannot be reproduced.

        For a list, the rule applies to each item.
        """
        return ""


class ClassShape(Shape):
    """The base of the shapes that convert the instances of a single class, `kind`."""

    def __init__(self, kind: Any) -> None:
        self.title = kind.__name__
        self._kind = kind

    def owns(self, value: object) -> bool:
        return type(value) is self._kind

    def _refuse_subclass(self, value: object) -> None:
        """Raises Changed for an instance of a subclass. Call this only if `owns` returned False."""
        if isinstance(value, self._kind):
            problem = f"is {kind_of(value)}, but would arrive as its base class {self.title}"
            raise Changed(problem, f"name {type(value).__name__} in the annotation")


def convert_part(place: str, convert: Callable[[Any], Any], value: object) -> Any:
    """Converts one part of a larger value, and prepends `place` to the path of any Mismatch.

    A `Placeholder` for a value that is not known yet is returned unchanged. Lazy text is converted
    like the string that it stands for.
    """
    try:
        return convert(value)
    except Mismatch as mismatch:
        if isinstance(value, Placeholder):
            return value
        if is_lazy_text(value):
            return convert_part(place, convert, evaluated(value))
        mismatch.place = place + mismatch.place
        raise


def whole(place: str, convert: Callable[[Any], Any], value: object) -> Any:
    """Converts a top-level value, such as an argument. `place` is its name in error messages."""
    try:
        return convert_part(place, convert, value)
    except RecursionError:
        raise Mismatch("is nested too deeply, or contains itself", place) from None


def unreadable(title: str, error: Exception) -> Changed:
    """Returns the error for a value whose class raised `error` while the value was rebuilt."""
    problem = f"cannot be rebuilt: {title} raises {type(error).__name__}"
    return Changed(problem, "a validator or __post_init__ must also accept a finished value")


def library_of(kind: type) -> str:
    """Returns "msgspec" or "pydantic" if that library serializes the class, or else ""."""
    if "msgspec" in sys.modules and hasattr(kind, "__struct_fields__"):
        return "msgspec"
    marks = ("__get_pydantic_core_schema__", "__pydantic_validator__")
    is_marked = "pydantic" in sys.modules and any(hasattr(kind, mark) for mark in marks)
    return "pydantic" if is_marked else ""


def kind_of(value: object) -> str:
    """Describes the type of a value for an error message, for example as "an int"."""
    return "None" if value is None else _with_article(type(value).__name__)


def _with_article(title: str) -> str:
    # "u" is omitted on purpose: "a UUID", "a User".
    return f"an {title}" if title[0] in "aeioAEIO" else f"a {title}"
