"""Converts the arguments and the result of a function according to its annotations.

Each annotation has a shape, which converts values to plain data for JSON or msgpack (`write`) and
back (`read`). A value that does not match its annotation is normally rejected, with two exceptions:

- If the annotation needs no conversion, like `int` or `list[str]`, the argument is sent anyway,
  unless the app is strict. Python does not enforce annotations, and programs rely on that.
- A result is stored whenever it can be serialized at all, because the work is already done.
"""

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
# Takes an argument's name, shape and value, and returns the converted value.
Convert = Callable[[str, Shape, Any], Any]
# A shape that accepts only plain data. `Unresolved` is reused because it does exactly that. Its
# argument is an error text, which this module never shows.
_PLAIN_ONLY = Unresolved("")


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
                return UNTYPED
            shape = shapes.of(evaluate(annotation, names, variables))
            if self._batched:
                # The annotation is a list, but each task has only one of its items.
                shape = shape.member() or UNTYPED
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
        self._needs_reading = strict or any(shape.converts for _, shape in parameters)
        self.parameters = parameters
        self.result = result

    def each(
        self, convert: Convert, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> CallArguments:
        """Applies `convert` to each argument, and returns the new `args` and `kwargs`."""
        pairs = zip(self._positional, args, strict=False)
        positional = [convert(name, shape, value) for (name, shape), value in pairs]
        name, shape = self._var_positional
        for index, value in enumerate(args[len(positional) :]):
            positional.append(convert(f"{name}[{index}]", shape, value))
        keywords = {
            name: convert(name, self._named.get(name, self._var_keyword), value)
            for name, value in kwargs.items()
        }
        return positional, keywords

    def write(self, place: str, shape: Shape, value: object) -> Any:
        """Converts the argument named `place` to plain data. Raises Mismatch if it is rejected."""
        try:
            return whole(place, shape.write, value)
        except Mismatch as mismatch:
            is_hint = self.is_hint(shape)
            is_enforced = (shape.converts or self._strict) and not is_hint
            if isinstance(mismatch, Changed) or is_enforced:
                raise
            # The mismatch is tolerated, provided that the value can be sent without its annotation.
            lenient_shape = UNTYPED if is_hint else _PLAIN_ONLY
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

    def converts_later(self, index: int) -> bool:
        """Returns whether any positional parameter after `index` needs conversion."""
        return any(shape.converts for _, shape in self._positional[index + 1 :])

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

    def write_result(self, value: object, flaw: Callable[[Any, str], str]) -> Any:
        """Converts a result to plain data.

        `flaw` is the codec's `Codec.flaw`, which describes data that cannot be encoded. A result
        that does not match the annotation is still converted, and may get a mark that warns its
        readers (see `misfits.py`).

        If the result cannot be serialized at all, this raises Mismatch or an error from the
        result's own class.
        """
        try:
            data = whole("the result", self.result.write, value)
            problem = flaw(data, "the result")
            if not problem:
                return data
        except Exception as error:  # noqa: BLE001 - a class may raise anything
            problem = _problem_of_result(error)
        # The result does not match its annotation, so convert it without the annotation.
        data = whole("the result", self._anything.write, value)
        if remaining_flaw := flaw(data, ""):
            # `remaining_flaw` is a path and a problem, such as "[2] contains a lone surrogate".
            place, _, problem = remaining_flaw.partition(" ")
            raise Mismatch(problem, f"the result{place}")
        self.warn_once("the result", f"{problem}. It is stored as plain data")
        return marked(self.result, value, data)

    def read_result(self, data: Any) -> Any:
        """Converts plain data to the function's result.

        Data that does not match the annotation is returned unconverted, with a warning. Another
        version of the function may have produced it.
        """
        if is_marked(data):
            _, plain_data, flags = data
            try:
                # `IS_CLOSE` means that the annotation gives an acceptable approximation.
                data = plain_data if flags & IS_CLOSE else unmarked(self.result, data)
            except Changed:
                self.warn_once("a read", "the annotation would change the result; it is plain data")
                return plain_data
        try:
            return whole("the result", self.result.read, data) if self.result.converts else data
        except Exception as error:  # noqa: BLE001 - a class may raise anything
            self.warn_once("a read", f"{_problem_of_result(error)}; it is returned as it is")
            return data


def _problem_of_result(error: Exception) -> str:
    if isinstance(error, Mismatch):
        return str(error)
    return f"the class of the result raises {type(error).__name__}"


def _definition_of(function: Any) -> Any:
    """Unwraps decorators and partials to find the function that declares the annotations."""
    function = innermost(function)
    return _definition_of(function.func) if isinstance(function, functools.partial) else function
