"""Converts the arguments and the result of a function according to its annotations.

Each annotation has a shape, which converts values to plain data for JSON or msgpack (`write`) and
back (`read`). A value that does not match its annotation is normally rejected, with two exceptions:

- If the annotation needs no conversion, like `int` or `list[str]`, plain data is sent anyway,
  unless the app is strict. Python does not enforce annotations, and programs rely on that.
- A result is always stored, because the work is already done. Reading it may raise instead.
"""

import contextlib
import functools
import inspect
from collections.abc import Callable, Mapping, Sequence
from inspect import Parameter, Signature
from typing import Any

from taskq.primitives.exact import exact
from taskq.typed import misfits
from taskq.typed.annotations import ByClass, Shapes, evaluate
from taskq.typed.containers import Nullable
from taskq.typed.decorators import callee_of, check_wrappers, innermost
from taskq.typed.misfits import MARK, Anything, is_marked, marked, unmarked
from taskq.typed.notes import without_notes
from taskq.typed.scalars import Derived
from taskq.typed.shape import (
    Changed,
    Mismatch,
    Shape,
    Unstorable,
    log,
    old_conversions,
    using_old_conversions,
    whole,
)
from taskq.typed.unannotated import Unannotated, Unpacked, arrival_of, read_noted
from taskq.typed.untyped import UNTYPED, Untyped
from taskq.warning import warn_once

CallArguments = tuple[list[Any], dict[str, Any]]
# Takes an argument's name, shape and value, and returns the converted value.
Convert = Callable[[str, Shape, Any], Any]
# A codec's `flaw` or `result_flaw`, which describes data that cannot be encoded.
Flaw = Callable[[Any, str], str]


class UnreadableResult(TypeError):
    """Raised for a stored result that would not arrive as its function has returned it."""


class _PlainOnly(Untyped):
    """Accepts only plain data."""

    def _write_object(self, value: object) -> Any:
        if isinstance(value, str | int | float | bytes):
            return exact(value)
        raise self.wrong_type(value)


_PLAIN_ONLY = _PlainOnly()


class Types:
    """Holds the signature of a function, and builds a `CallShape` for each codec.

    Annotations are evaluated on first use, because they may name classes that are defined after the
    function.

    - `function`: the function, or None if it is defined in another program.
    - `strict`: whether to also enforce annotations that need no conversion.
    - `batched`: whether the function takes a list with one argument per task, and returns a list of
      their results.
    """

    def __init__(
        self, function: Callable[..., Any] | None, *, strict: bool = False, batched: bool = False
    ) -> None:
        self._function = function
        self._strict = strict
        self._batched = batched
        self._by_codec: dict[tuple[type, ...], CallShape] = {}
        self.signature: Signature | None = None
        # The name of a decorator that could not be analyzed. If it is set, the function may take
        # other arguments than `signature` shows.
        self.doubt = ""
        if function is not None:
            with contextlib.suppress(ValueError):  # Some functions written in C have no signature.
                self.signature, self.doubt = callee_of(function)

    def shape(self, key_types: tuple[type, ...]) -> CallShape:
        """Returns the cached converter for the codec that supports `key_types` as dict keys."""
        if key_types not in self._by_codec:
            self._by_codec[key_types] = self.new_shape(key_types)
        return self._by_codec[key_types]

    def new_shape(self, key_types: tuple[type, ...]) -> CallShape:
        """Evaluates the annotations and builds a new converter, bypassing the cache."""
        title = getattr(self._function, "__qualname__", "")
        if self._function is None or self.signature is None:
            return CallShape(title, key_types, fallback=ByClass(key_types))
        check_wrappers(self._function)
        # Do not reuse `self.signature`. Since Python 3.14, its annotations lack any class that was
        # not yet defined when `__init__` ran.
        signature = callee_of(self._function).signature
        function = _definition_of(self._function)
        names: dict[str, Any] = getattr(function, "__globals__", {})
        if not names:
            names = getattr(inspect.getmodule(function), "__dict__", {})
        variables = {
            variable.__name__: variable for variable in getattr(function, "__type_params__", ())
        }

        shapes = Shapes(key_types)

        def shape_of(annotation: object, default: object = ...) -> Shape:
            """Returns an annotation's shape. `default` is the parameter's default value, if any."""
            if annotation is Parameter.empty:
                return shapes.unannotated
            shape = shapes.of(evaluate(annotation, names, variables))
            if self._batched:
                # The annotation is a list, but each task has only one of its items.
                shape = shape.member() or (UNTYPED if shape is UNTYPED else shapes.unannotated)
            # Treat a parameter such as `count: int = None` as optional.
            return Nullable(shape) if default is None else shape

        return CallShape(
            title,
            key_types,
            [
                (parameter, shape_of(parameter.annotation, parameter.default))
                for parameter in signature.parameters.values()
            ],
            shape_of(signature.return_annotation),
            fallback=shapes.unannotated,
            strict=self._strict,
            is_hidden=innermost(self._function) is not inspect.unwrap(self._function),
        )


class CallShape:
    """Converts the arguments and results of one function for one codec.

    - `title`: the function's name in warnings.
    - `key_types`: the types that the codec supports as dict keys.
    - `parameters`: each parameter with its shape.
    - `result`: the shape of the result.
    - `fallback`: the shape for arguments that match no parameter.
    - `strict`: whether to also enforce annotations that need no conversion.
    - `is_hidden`: whether the function is inside a wrapper that does not use `functools.wraps`.
      Such a wrapper may accept values that the annotations do not allow.
    """

    def __init__(
        self,
        title: str,
        key_types: tuple[type, ...],
        parameters: Sequence[tuple[Parameter, Shape]] = (),
        result: Shape = UNTYPED,
        *,
        fallback: Shape = UNTYPED,
        strict: bool = False,
        is_hidden: bool = False,
    ) -> None:
        self._title = title
        self._strict = strict
        self._is_hidden = is_hidden
        self._anything = Anything(key_types)
        self._by_class = ByClass(key_types)
        self._unannotated = Unannotated(key_types)
        self._positional: list[tuple[str, Shape]] = []
        self._named: dict[str, Shape] = {}
        # The name and shape of `*args`.
        self._var_positional = ("args", fallback)
        # The shape of `**kwargs`.
        self._var_keyword = fallback
        for parameter, shape in parameters:
            if parameter.kind is Parameter.VAR_POSITIONAL:
                self._var_positional = parameter.name, shape
            elif parameter.kind is Parameter.VAR_KEYWORD:
                self._var_keyword = shape
            else:
                if parameter.kind is not Parameter.KEYWORD_ONLY:
                    self._positional.append((parameter.name, shape))
                if parameter.kind is not Parameter.POSITIONAL_ONLY:
                    self._named[parameter.name] = shape
        # Whether `read` has anything to convert or check.
        self._needs_reading = strict or any(
            shape.converts or isinstance(shape, Unpacked) for _, shape in parameters
        )
        self.parameters = parameters
        self.result = result

    def each(
        self, convert: Convert, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> CallArguments:
        """Applies `convert` to each argument, and returns the new `args` and `kwargs`."""
        pairs = zip(self._positional, args, strict=False)
        positional = [convert(name, shape, value) for (name, shape), value in pairs]
        if len(positional) == len(args) and not kwargs:
            return positional, {}
        name, shape = self._var_positional
        for index, value in enumerate(args[len(positional) :]):
            positional.append(convert(f"{name}[{index}]", _unpacked(shape, index), value))
        keywords = {
            name: convert(name, self._named.get(name) or _unpacked(self._var_keyword, name), value)
            for name, value in kwargs.items()
        }
        return positional, keywords

    def write(self, place: str, shape: Shape, value: object) -> Any:
        """Converts the argument named `place` to plain data. Raises Mismatch if it is rejected."""
        if type(value) in shape.kept_types:
            return value
        try:
            return whole(place, shape.write, value)
        except Mismatch as mismatch:
            is_hint = self.is_hint(shape)
            is_enforced = (shape.converts or self._strict) and not is_hint
            if isinstance(mismatch, Changed) or is_enforced:
                raise
            # The mismatch is tolerated, provided that the value can be sent without its annotation.
            lenient_shape = self._unannotated if is_hint else _PLAIN_ONLY
            try:
                data = whole(place, lenient_shape.write, value)
            except Mismatch:
                raise mismatch from None
            self.warn_once(shape, f"argument {mismatch}; it is sent as it is")
            return data

    def is_hint(self, shape: Shape) -> bool:
        """Returns whether a shape is only a hint, so that mismatched values pass unconverted."""
        # `Derived` is the shape for a subclass of str, int or float.
        return self._is_hidden or isinstance(shape, Derived)

    def warn_once(self, subject: object, text: str) -> None:
        """Logs a warning, at most once for each `subject` of this function."""
        warn_once(log, f"{self._title}: {text}.", (self, subject))

    def read(self, args: list[Any], kwargs: dict[str, Any]) -> CallArguments:
        """Converts plain data to the function's arguments. Raises Mismatch if any is invalid."""
        return self.each(self._read, args, kwargs) if self._needs_reading else (args, kwargs)

    def _read(self, place: str, shape: Shape, data: object) -> Any:
        try:
            if shape.converts or self._strict:
                return whole(place, shape.read, data)
            return data
        except Mismatch:
            if self.is_hint(shape):
                return data
            raise

    def read_noted(self, args: list[Any], kwargs: dict[str, Any]) -> CallArguments:
        """Does the same as `read` for data that has notes."""
        return self.each(self._read_noted, args, kwargs)

    def _read_noted(self, place: str, shape: Shape, data: object) -> Any:
        try:
            value = whole(place, functools.partial(read_noted, shape), data)
        except Mismatch:
            if self.is_hint(shape):
                return whole(place, arrival_of, data)
            raise
        return value if shape.converts else self._read(place, shape, value)

    def write_result(self, value: object, flaw: Flaw) -> Any:
        """Converts any result to plain data that the codec can encode.

        A result that would not arrive as it is gets a mark that stops its readers (see
        `misfits.py`).
        """
        if type(value) is misfits.MarkedResult:
            return value.data
        try:
            return _checked(self.result, value, flaw)
        except Exception as error:  # noqa: BLE001 - a class may raise anything
            problem = _problem_of_result(error)
            is_changed = isinstance(error, Changed)
            is_unstorable = isinstance(error, Unstorable)
        loss = None
        if not (self.result.converts or self.result.asks_for_plain):
            # Readers ignore such an annotation, so the result may arrive as if it had none.
            try:
                return _checked(self._unannotated, value, flaw)
            except Exception as error:  # noqa: BLE001 - a class may raise anything
                is_changed = is_changed or isinstance(error, Changed)
            # Adding an annotation cannot correct a result that its own classes would change.
            loss = self._loss_by_class(value)
        self.warn_once("the result", f"{loss or problem}. It is stored as plain data")
        try:
            with using_old_conversions():
                data = self._write_leniently(value, flaw)
            if is_marked(data) or old_conversions.get():
                return data
            if is_unstorable:
                return [MARK, data, misfits.HAS_STAND_INS]
            if loss:
                return [MARK, data, misfits.IS_INCOMPLETE]
            if not (is_changed or self.result.asks_for_plain):
                is_changed = misfits.arrives_changed(self.result, value, data)
        except Exception:  # noqa: BLE001 - a class may raise anything
            data = misfits.with_stand_ins(self._anything, value, flaw)
            return [MARK, data, misfits.HAS_STAND_INS]
        return misfits.silently_marked(self.result, data) if is_changed else data

    def _loss_by_class(self, value: object) -> Changed | None:
        """Returns the change that a result would undergo if its own classes were annotated."""
        try:
            whole("the result", self._by_class.write, value)
        except Exception as error:  # noqa: BLE001 - a class may raise anything
            return error if isinstance(error, Changed) else None
        return None

    def _write_leniently(self, value: object, flaw: Flaw) -> Any:
        """Converts a result by its annotation if possible, and otherwise by its own classes."""
        try:
            return _checked(self.result, value, flaw)
        except Exception:  # noqa: BLE001 - a class may raise anything
            return marked(self.result, value, _checked(self._anything, value, flaw))

    def read_result(self, data: Any, *, has_notes: bool = True) -> Any:
        """Converts plain data to the function's result. Raises UnreadableResult.

        Pass False for `has_notes` if the data is known to have none, which is faster.
        """
        shape = self.result
        if not (has_notes or shape.converts or type(data) is list):
            return data
        try:
            if is_marked(data):
                data = whole("the result", functools.partial(unmarked, shape), data)
            if has_notes and shape is not UNTYPED:
                return whole("the result", functools.partial(read_noted, shape), data)
            if shape.converts:
                return whole("the result", shape.read, data)
            return without_notes(data) if has_notes else data
        except Exception as error:  # noqa: BLE001 - a class may raise anything
            return self._unconverted(data, error)

    def _unconverted(self, data: Any, error: Exception) -> Any:
        """Returns a result that its annotation rejects as it is, if the function returned that."""
        problem = _problem_of_result(error)
        if isinstance(data, dict | list) and not old_conversions.get():
            if not isinstance(error, Changed):  # Another version of the function has returned it.
                problem += "; correct the return annotation, or use Any to get plain data"
            raise UnreadableResult(f"{self._title}: {problem}") from None
        self.warn_once("a read", f"{problem}; it is returned as it is")
        return data[1] if is_marked(data) else data


def _unpacked(shape: Shape, key: str | int) -> Shape:
    """Returns the shape for one of `*args` or `**kwargs`, given the shape of their annotation."""
    if isinstance(shape, Unpacked) and not old_conversions.get():
        return shape.packed.part(key) or shape
    return shape


def _checked(shape: Shape, value: object, flaw: Flaw) -> Any:
    """Converts a result. Raises Mismatch if it does not fit the shape or the codec."""
    data = whole("the result", shape.write, value)
    if text := flaw(data, ""):
        # The text is a path and a problem, such as "[2] contains a lone surrogate".
        place, _, problem = text.partition(" ")
        raise Mismatch(problem, f"the result{place}")
    return data


def _problem_of_result(error: Exception) -> str:
    if isinstance(error, Mismatch):
        return str(error)
    return f"the class of the result raises {type(error).__name__}"


def _definition_of(function: Any) -> Any:
    """Unwraps decorators and partials to find the function that declares the annotations."""
    function = innermost(function)
    return _definition_of(function.func) if isinstance(function, functools.partial) else function
