"""The shapes of a function's arguments and of its result.

An argument whose annotation needs no conversion, such as `int` or `list[str]`, travels even if it
does not fit, unless the app is strict: Python enforces no annotations, and programs rely on that.
A result travels if it can be written at all, because the work is done.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import Callable, Mapping, Sequence
from inspect import Parameter, Signature
from types import NoneType
from typing import Any

from taskq.typed.annotations import Shapes, evaluate, shapes_by_class
from taskq.typed.containers import Nullable
from taskq.typed.decorators import callee_of, innermost
from taskq.typed.misfits import PLAIN_MARK, Anything, is_marked_plain, misreads
from taskq.typed.scalars import Derived
from taskq.typed.shape import Changed, Mismatch, Shape, at, log
from taskq.typed.untyped import UNTYPED, ByClass

Call = tuple[list[Any], dict[str, Any]]
# (place, shape, value) to the converted value.
Convert = Callable[[str, Shape, Any], Any]


class Types:
    """The annotations of `function`; None stands for a function in another program.

    `strict` enforces plain annotations, too. A `batched` function takes a list with the argument
    of each task, and returns a list of their results. Annotations are evaluated at the first use:
    they may name classes that are defined below the function.

    `doubt` names a decorator that may take other arguments than `signature` says.
    """

    def __init__(
        self, function: Callable[..., Any] | None, *, strict: bool = False, batched: bool = False
    ) -> None:
        self._function = function
        self._strict = strict
        self._batched = batched
        self._by_codec: dict[tuple[type, ...], CallShape] = {}
        self.signature: Signature | None = None
        self.doubt = ""
        if function is not None:
            with contextlib.suppress(ValueError):  # some functions written in C do not tell
                self.signature, self.doubt = callee_of(function)

    def shape(self, key_types: tuple[type, ...]) -> CallShape:
        """The shapes for a codec; see `Shapes`."""
        found = self._by_codec.get(key_types)
        if found is None:
            found = self._by_codec[key_types] = self._make(key_types)
        return found

    def _make(self, key_types: tuple[type, ...]) -> CallShape:
        title = getattr(self._function, "__qualname__", "")
        anything = Anything(key_types)
        if self._function is None or self.signature is None:
            by_class = ByClass(shapes_by_class(key_types))
            return CallShape(title, [], by_class, UNTYPED, anything, strict=False)
        # Read anew: since Python 3.14 it holds only those classes that were defined at the time.
        signature = callee_of(self._function).signature
        function = _definition_of(self._function)
        names = getattr(function, "__globals__", None) or getattr(
            inspect.getmodule(function), "__dict__", {}
        )
        variables = {one.__name__: one for one in getattr(function, "__type_params__", ())}

        shapes = Shapes(key_types)

        def shape_of(annotation: Any, default: Any = ...) -> Shape:
            if annotation is Parameter.empty:
                return UNTYPED
            shape = shapes.of(evaluate(annotation, names, variables))
            if self._batched:
                shape = shape.member() or UNTYPED
            return Nullable(shape) if default is None else shape

        is_hidden = innermost(self._function) is not inspect.unwrap(self._function)
        parameters = []
        for one in signature.parameters.values():
            shape = shape_of(one.annotation, one.default)
            is_binding = shape is UNTYPED or not (is_hidden or isinstance(shape, Derived))
            parameters.append((one, shape if is_binding else _Hint(shape)))
        result = shape_of(signature.return_annotation)
        return CallShape(title, parameters, UNTYPED, result, anything, strict=self._strict)


class _Hint(Shape):
    """A shape that converts what fits, and refuses nothing: that of a subclass of str or int, or of
    a function below a wrapper that does not claim its signature, and so may take other values."""

    def __init__(self, shape: Shape) -> None:
        self.converts = shape.converts
        self._shape = shape

    def write(self, value: Any) -> Any:
        return self._shape.write(value)

    def read(self, data: Any) -> Any:
        try:
            return self._shape.read(data)
        except Mismatch:
            return data


class CallShape:
    """Converts calls and results. `other` is for arguments that no parameter takes, and
    `anything` for results that do not fit."""

    def __init__(
        self,
        title: str,
        parameters: Sequence[tuple[Parameter, Shape]],
        other: Shape,
        result: Shape,
        anything: Shape,
        *,
        strict: bool,
    ) -> None:
        self._title = title
        self._strict = strict
        self._anything = anything
        self._warned: set[object] = set()
        self._positional: list[tuple[str, Shape]] = []
        self._named: dict[str, Shape] = {}
        self._rest, self._rest_named = ("args", other), other
        for parameter, shape in parameters:
            if parameter.kind is Parameter.VAR_POSITIONAL:
                self._rest = parameter.name, shape
            elif parameter.kind is Parameter.VAR_KEYWORD:
                self._rest_named = shape
            else:
                if parameter.kind is not Parameter.KEYWORD_ONLY:
                    self._positional.append((parameter.name, shape))
                if parameter.kind is not Parameter.POSITIONAL_ONLY:
                    self._named[parameter.name] = shape
        self._reads = strict or any(shape.converts for _, shape in parameters)
        self.result = result

    def each(self, convert: Convert, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Call:
        """A call with each of its arguments converted."""
        pairs = zip(self._positional, args, strict=False)
        positional = [convert(name, shape, value) for (name, shape), value in pairs]
        name, shape = self._rest
        for index, value in enumerate(args[len(positional) :]):
            positional.append(convert(f"{name}[{index}]", shape, value))
        return positional, {
            name: convert(name, self._named.get(name, self._rest_named), value)
            for name, value in kwargs.items()
        }

    def write(self, place: str, shape: Shape, value: Any) -> Any:
        """The data of an argument. Raises Mismatch."""
        try:
            return _whole(place, shape.write, value)
        except Mismatch as mismatch:
            is_lenient = not (shape.converts or self._strict) and is_plain(value)
            if isinstance(mismatch, Changed) or not (is_lenient or isinstance(shape, _Hint)):
                raise
            try:
                data = _whole(place, UNTYPED.write, value)
            except Mismatch:
                raise mismatch from None
            self.warn_once(shape, f"argument {mismatch}; it is sent as it is")
            return data

    def warn_once(self, subject: object, text: str) -> None:
        """Logs the first warning about `subject` of this function."""
        if subject not in self._warned:
            self._warned.add(subject)
            log.warning(f"{self._title}: {text}.")

    def converts_later(self, index: int) -> bool:
        """Whether a positional parameter behind this one has an annotation that converts."""
        return any(shape.converts for _, shape in self._positional[index + 1 :])

    def read(self, args: list[Any], kwargs: dict[str, Any]) -> Call:
        """The arguments that the function gets. Raises Mismatch."""
        return self.each(self._read, args, kwargs) if self._reads else (args, kwargs)

    def _read(self, place: str, shape: Shape, data: Any) -> Any:
        return _whole(place, shape.read, data) if shape.converts or self._strict else data

    def write_result(self, value: Any, flaw: Callable[[Any, str], str]) -> Any:
        """The data of a result. `flaw` is that of the codec. Raises Mismatch, or what the result's
        class raises, only if it cannot be written at all."""
        try:
            data = _whole("the result", self.result.write, value)
            if not (problem := flaw(data, "the result")):
                return data
        except Exception as error:  # noqa: BLE001 - a class may raise anything
            problem = _problem_of_result(error)
        data = _whole("the result", self._anything.write, value)
        if left := flaw(data, ""):
            place, _, problem = left.partition(" ")
            raise Mismatch(problem, f"the result{place}")
        self.warn_once("the result", f"{problem}. It is stored as plain data")
        return [PLAIN_MARK, data] if misreads(self.result, value, data) else data

    def read_result(self, data: Any) -> Any:
        """The result. Data that does not fit is returned as it is: another version of the function
        may have made it."""
        if is_marked_plain(data):
            self.warn_once("a read", "the annotation would change the result; it is plain data")
            return data[1]
        try:
            return _whole("the result", self.result.read, data) if self.result.converts else data
        except Exception as error:  # noqa: BLE001 - a class may raise anything
            self.warn_once("a read", f"{_problem_of_result(error)}; it is returned as it is")
            return data


def _problem_of_result(error: Exception) -> str:
    is_ours = isinstance(error, Mismatch)
    return str(error) if is_ours else f"the class of the result raises {type(error).__name__}"


def _whole(place: str, convert: Callable[[Any], Any], value: Any) -> Any:
    try:
        return at(place, convert, value)
    except RecursionError:
        raise Mismatch("is nested too deeply, or contains itself", place) from None


def is_plain(value: Any) -> bool:
    """Whether a value consists of nothing but text, numbers, bytes, lists, tuples and dicts."""
    left, seen = [value], set()
    while left:
        one = left.pop()
        if isinstance(one, list | tuple | dict):
            if id(one) not in seen:
                seen.add(id(one))
                left.extend(one.values() if isinstance(one, dict) else one)
        elif not isinstance(one, NoneType | str | int | float | bytes):
            return False
    return True


def _definition_of(function: Any) -> Any:
    """The function whose module has the names that the annotations use."""
    function = innermost(function)
    return _definition_of(function.func) if isinstance(function, functools.partial) else function
