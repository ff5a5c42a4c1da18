"""The shapes of a function's arguments and of its result.

An argument whose annotation needs no conversion, such as `int` or `list[str]`, travels even if it
does not fit, unless the app is strict: Python enforces no annotations, and programs rely on that.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import logging
from collections.abc import Callable, Mapping, Sequence
from inspect import Parameter, Signature
from types import NoneType
from typing import Any

from taskq.typed.annotations import Shapes, evaluate
from taskq.typed.containers import Nullable
from taskq.typed.decorators import callee_of, innermost
from taskq.typed.difference import difference
from taskq.typed.shape import Changed, Mismatch, Shape, at
from taskq.typed.untyped import UNTYPED, ByClass

_log = logging.getLogger("taskq.client")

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
        if self._function is None or self.signature is None:
            # New Shapes for each class: threads must not see each other's unfinished ones.
            by_class = ByClass(functools.cache(lambda kind: Shapes(key_types).of(kind)))
            return CallShape(title, [], by_class, UNTYPED, strict=False)
        # Read anew: since Python 3.14 it holds only those classes that were defined at the time.
        signature = callee_of(self._function).signature
        function = _definition_of(self._function)
        names = getattr(function, "__globals__", None) or getattr(
            inspect.getmodule(function), "__dict__", {}
        )
        variables = {one.__name__: one for one in getattr(function, "__type_params__", ())}

        def shape_of(shapes: Shapes, annotation: Any, default: Any = ...) -> Shape:
            if annotation is Parameter.empty:
                return UNTYPED
            shape = shapes.of(evaluate(annotation, names, variables))
            if self._batched:
                shape = shape.member() or UNTYPED
            return Nullable(shape) if default is None else shape

        shapes = Shapes(key_types)
        parameters = [
            (one, shape_of(shapes, one.annotation, one.default))
            for one in signature.parameters.values()
        ]
        # Finished work must not fail because it has returned a tuple for a Sequence.
        result = shape_of(Shapes(key_types, any_sequence=True), signature.return_annotation)
        return CallShape(title, parameters, UNTYPED, result, strict=self._strict)


class CallShape:
    """Converts calls and results. `other` is for arguments that no parameter takes."""

    def __init__(
        self,
        title: str,
        parameters: Sequence[tuple[Parameter, Shape]],
        other: Shape,
        result: Shape,
        *,
        strict: bool,
    ) -> None:
        self._title = title
        self._strict = strict
        self._warned: set[Shape] = set()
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
            is_changed = isinstance(mismatch, Changed)
            if is_changed or shape.converts or self._strict or not is_plain(value):
                raise
            self._warn(shape, f"argument {mismatch}; it is sent as it is")
            return value

    def _warn(self, shape: Shape, text: str) -> None:
        if shape not in self._warned:
            self._warned.add(shape)
            _log.warning("%s: %s.", self._title, text)

    def converts_later(self, index: int) -> bool:
        """Whether a positional parameter behind this one has an annotation that converts."""
        return any(shape.converts for _, shape in self._positional[index + 1 :])

    def read(self, args: list[Any], kwargs: dict[str, Any]) -> Call:
        """The arguments that the function gets. Raises Mismatch."""
        return self.each(self._read, args, kwargs) if self._reads else (args, kwargs)

    def _read(self, place: str, shape: Shape, data: Any) -> Any:
        return _whole(place, shape.read, data) if shape.converts or self._strict else data

    def write_result(self, value: Any) -> Any:
        """The data of a result. The work is done, so a wrong annotation counts as none. Raises
        Mismatch."""
        try:
            return _whole("the result", self.result.write, value)
        except Changed:
            raise
        except Mismatch as mismatch:
            try:
                data = _whole("", UNTYPED.write, value)
            except Mismatch:
                raise mismatch from None
            if self._misreads(data):
                raise
            self._warn(self.result, f"{mismatch}; it is serialized without its annotation")
            return data

    def _misreads(self, data: Any) -> bool:
        """Whether the annotation would turn a result that does not fit it into something else."""
        try:
            return difference(data, _whole("", self.result.read, data)) is not None
        except Mismatch:
            return False

    def read_result(self, data: Any) -> Any:
        """The result. Data that does not fit is returned as it is: another version of the function
        may have made it."""
        try:
            return _whole("the result", self.result.read, data) if self.result.converts else data
        except Mismatch as mismatch:
            _log.warning("%s: %s; it is returned as it is.", self._title, mismatch)
            return data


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
