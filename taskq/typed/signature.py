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
from typing import Any

from taskq.typed.annotations import ByClass, Shapes, evaluate
from taskq.typed.containers import Nullable
from taskq.typed.decorators import callee_of, innermost
from taskq.typed.misfits import IS_CLOSE, Anything, is_marked, marked, unmarked
from taskq.typed.scalars import Derived
from taskq.typed.shape import Changed, Mismatch, Shape, log, whole
from taskq.typed.untyped import UNTYPED, Unresolved
from taskq.warning import warn_once

CallArguments = tuple[list[Any], dict[str, Any]]
# (place, shape, value) to the converted value.
Convert = Callable[[str, Shape, Any], Any]
_PLAIN_ONLY = Unresolved("")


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
        if key_types not in self._by_codec:
            self._by_codec[key_types] = self.new_shape(key_types)
        return self._by_codec[key_types]

    def new_shape(self, key_types: tuple[type, ...]) -> CallShape:
        """The same from the annotations as they evaluate now."""
        title = getattr(self._function, "__qualname__", "")
        if self._function is None or self.signature is None:
            return CallShape(title, key_types, other=ByClass(key_types))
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

        return CallShape(
            title,
            key_types,
            [(one, shape_of(one.annotation, one.default)) for one in signature.parameters.values()],
            shape_of(signature.return_annotation),
            strict=self._strict,
            is_hidden=innermost(self._function) is not inspect.unwrap(self._function),
        )


class CallShape:
    """Converts calls and results. `other` is for arguments that no parameter takes. A function
    `is_hidden` below a wrapper that does not claim its signature, and so may take other values."""

    def __init__(
        self,
        title: str,
        key_types: tuple[type, ...],
        parameters: Sequence[tuple[Parameter, Shape]] = (),
        result: Shape = UNTYPED,
        *,
        other: Shape = UNTYPED,
        strict: bool = False,
        is_hidden: bool = False,
    ) -> None:
        self._title = title
        self._strict = strict
        self._is_hidden = is_hidden
        self._anything = Anything(key_types)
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
        self.parameters = parameters
        self.result = result

    def each(
        self, convert: Convert, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> CallArguments:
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
            return whole(place, shape.write, value)
        except Mismatch as mismatch:
            is_hint = self.is_hint(shape)
            if isinstance(mismatch, Changed) or ((shape.converts or self._strict) and not is_hint):
                raise
            try:
                data = whole(place, (UNTYPED if is_hint else _PLAIN_ONLY).write, value)
            except Mismatch:
                raise mismatch from None
            self.warn_once(shape, f"argument {mismatch}; it is sent as it is")
            return data

    def is_hint(self, shape: Shape) -> bool:
        """Whether an annotation converts what fits, and refuses nothing."""
        return self._is_hidden or isinstance(shape, Derived)

    def warn_once(self, subject: object, text: str) -> None:
        """Logs the first warning about `subject` of this function."""
        warn_once(log, f"{self._title}: {text}.", (self, subject))

    def converts_later(self, index: int) -> bool:
        """Whether a positional parameter behind this one has an annotation that converts."""
        return any(shape.converts for _, shape in self._positional[index + 1 :])

    def read(self, args: list[Any], kwargs: dict[str, Any]) -> CallArguments:
        """The arguments that the function gets. Raises Mismatch."""
        return self.each(self._read, args, kwargs) if self._reads else (args, kwargs)

    def _read(self, place: str, shape: Shape, data: Any) -> Any:
        try:
            return whole(place, shape.read, data) if shape.converts or self._strict else data
        except Mismatch:
            if self.is_hint(shape):
                return data
            raise

    def write_result(self, value: Any, flaw: Callable[[Any, str], str]) -> Any:
        """The data of a result. `flaw` is that of the codec. Raises Mismatch, or what the result's
        class raises, only if it cannot be written at all."""
        try:
            data = whole("the result", self.result.write, value)
            if not (problem := flaw(data, "the result")):
                return data
        except Exception as error:  # noqa: BLE001 - a class may raise anything
            problem = _problem_of_result(error)
        data = whole("the result", self._anything.write, value)
        if left := flaw(data, ""):
            place, _, problem = left.partition(" ")
            raise Mismatch(problem, f"the result{place}")
        self.warn_once("the result", f"{problem}. It is stored as plain data")
        return marked(self.result, value, data)

    def read_result(self, data: Any) -> Any:
        """The result. Data that does not fit is returned as it is: another version of the function
        may have made it."""
        try:
            data = (
                data[1] if is_marked(data) and data[2] & IS_CLOSE else unmarked(self.result, data)
            )
        except Changed:
            self.warn_once("a read", "the annotation would change the result; it is plain data")
            return data[1]
        try:
            return whole("the result", self.result.read, data) if self.result.converts else data
        except Exception as error:  # noqa: BLE001 - a class may raise anything
            self.warn_once("a read", f"{_problem_of_result(error)}; it is returned as it is")
            return data


def _problem_of_result(error: Exception) -> str:
    is_ours = isinstance(error, Mismatch)
    return str(error) if is_ours else f"the class of the result raises {type(error).__name__}"


def _definition_of(function: Any) -> Any:
    """The function whose module has the names that the annotations use."""
    function = innermost(function)
    return _definition_of(function.func) if isinstance(function, functools.partial) else function
