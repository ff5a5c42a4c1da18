"""Serializes the arguments of a task into its payload, and decodes its result.

Arguments are first converted to *plain data* (numbers, strings, lists, dicts and so on). The
conversion is done by *shapes*, which are built from the function's annotations. A codec then
encodes the data as JSON or msgpack. An unsupported argument raises TypeError before anything is
sent.

In a graph of tasks, an argument may be a *placeholder* for the future result of another task.
"""

import contextlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields
from functools import cached_property
from inspect import Parameter
from typing import Any, NoReturn

from taskq.client.runtime.current_run import current_workflow
from taskq.client.submission import TaskSpec
from taskq.functions.encryption import Encrypted
from taskq.typed.codec import CONTENT_TYPE_HEADER, JSON, MSGPACK, Codec
from taskq.typed.notes import has_notes
from taskq.typed.placeholder import Placeholder
from taskq.typed.reading import Reading
from taskq.typed.shape import Mismatch, Shape, using_old_conversions
from taskq.typed.signature import CallArguments, Convert, Types
from taskq.typed.unannotated import Unannotated
from taskq.typed.untyped import UNTYPED
from taskq.workflows.runs.records.values import Schema, schema_of_task

CONTENT_TYPE_BYTES = "application/octet-stream"
# The kinds of parameter that can be passed by keyword.
_KEYWORD_KINDS = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)


class Arguments:
    """Validates and serializes the calls of one task's function.

    - `title`: the prefix of error messages, usually the task's name.
    - `types`: the function's signature and annotations. `types.doubt` is the name of a decorator
      that might change the function's arguments, if there is such a decorator.
    - `codec`: the format of payloads and results.
    - `raw`: whether the function takes the payload's bytes as its only argument.
    - `encryption`: the app's keys. This class only stores them. Its callers do the encryption.
    """

    def __init__(
        self,
        title: str,
        types: Types,
        codec: Codec,
        *,
        raw: bool = False,
        encryption: Encrypted | None = None,
    ) -> None:
        self.raw = raw
        self.encryption = encryption
        # The task headers that tell a worker how to decode the payload. JSON needs no header.
        self.headers: dict[str, str] = {}
        if self.raw:
            self.headers = {CONTENT_TYPE_HEADER: CONTENT_TYPE_BYTES}
        elif codec is not JSON:
            self.headers = {CONTENT_TYPE_HEADER: codec.content_type}
        self.codec = codec
        self._title = title
        self._types = types
        self._signature = types.signature
        # A task that is submitted by name may be written in another language, and not every msgpack
        # library skips the notes.
        self._sends_notes = codec is not MSGPACK or types.signature is not None
        self.parameters = dict(types.signature.parameters) if types.signature else {}
        self._has_only_plain_parameters = all(
            parameter.kind is Parameter.POSITIONAL_OR_KEYWORD
            for parameter in self.parameters.values()
        )

    def pack(self, args: Sequence[object], kwargs: Mapping[str, object]) -> bytes:
        """Returns the payload for a call.

        Raises TypeError if the arguments do not match the function or cannot be serialized. Raises
        HasPlaceholders if they are valid but contain a placeholder.
        """
        bound = self.by_name(args, kwargs)
        if self.raw:
            payload = None
            if len(bound) == 1:
                (payload,) = bound.values()
            if isinstance(payload, Placeholder):
                raise HasPlaceholders(self._title, payload)
            if not isinstance(payload, bytes | bytearray | memoryview):
                raise TypeError(f"{self._title}: a raw task takes one argument, bytes")
            return bytes(payload)
        if not (args or kwargs):
            return b""
        converted: list[object] = []
        args, kwargs = self._each(self._writer(converted), args, kwargs)
        body: dict[str, Any] = {}
        if args:
            body["args"] = args
        if kwargs:
            body["kwargs"] = kwargs
        try:
            if converted and self._sends_notes and has_notes(converted):
                return self.codec.encode_payload(body)
            return self.codec.encode(body)
        except TypeError:
            # The writer has already rejected every unsupported value except placeholders.
            raise HasPlaceholders(self._title, body) from None

    def data(self, args: Sequence[object], kwargs: Mapping[str, object]) -> CallArguments:
        """Converts arguments to plain data for keys and tags. Raises TypeError if it cannot.

        This accepts more than `pack`, because a default is part of a key without being sent.
        """
        write = self._writer(converted=[])

        def write_leniently(label: str, shape: Shape, value: object) -> Any:
            try:
                return write(label, shape, value)
            except TypeError:
                with using_old_conversions():
                    return write(label, shape, value)

        return self._each(write_leniently, args, kwargs)

    def _each(
        self, write: Convert, args: Sequence[object], kwargs: Mapping[str, object]
    ) -> CallArguments:
        call_shape = self._types.shape(self.codec.key_types)
        if current_workflow.get(None) is None:
            return call_shape.each(write, args, kwargs)
        # Inside a workflow, this call is repeated whenever the workflow resumes. Turn off checks
        # such as "the date must be in the future", which could pass now and fail then.
        call_without_time_checks = Reading(checks_time=False)
        return call_without_time_checks(call_shape.each, write, args, kwargs)

    def _writer(self, converted: list[object]) -> Convert:
        """Returns a function that converts an argument, and appends any new data to `converted`."""

        def write(label: str, shape: Shape, value: object) -> Any:
            # `codec.flaw` returns an error message if the value cannot be encoded.
            is_untyped = type(shape) is Unannotated or shape is UNTYPED
            if is_untyped and not self.codec.flaw(value, label):
                return value
            try:
                data = self._types.shape(self.codec.key_types).write(label, shape, value)
            except Mismatch as mismatch:
                raise TypeError(f"{self._title}: argument {mismatch}{self._hint()}") from None
            if flaw := self.codec.flaw(data, label):
                raise TypeError(f"{self._title}: argument {flaw}")
            if data is not value:
                converted.append(data)
            return data

        return write

    def with_defaults(self, args: Sequence[object], kwargs: Mapping[str, object]) -> CallArguments:
        """Returns the arguments of a valid call, with defaults added for the omitted ones."""
        passed = self.by_name(args, kwargs)
        args = list(args)
        kwargs = dict(kwargs)
        for position, (name, parameter) in enumerate(self.parameters.items()):
            if name in passed or parameter.default is parameter.empty:
                continue
            # `self.data` is called only as a check. It raises TypeError for a default that cannot
            # be serialized, and that default is then skipped. The old conversions decide, because
            # unique keys must not change.
            with contextlib.suppress(TypeError), using_old_conversions():
                if parameter.kind in _KEYWORD_KINDS:
                    self.data((), {name: parameter.default})
                    kwargs[name] = parameter.default
                elif position == len(args):
                    # A positional-only default can be added only if no earlier one was skipped.
                    self.data([*args, parameter.default], {})
                    args.append(parameter.default)
        return args, kwargs

    def normalized(self, args: Sequence[object], kwargs: Mapping[str, object]) -> CallArguments:
        """Returns a call in which as many arguments as possible are positional.

        This makes `f(17)` and `f(number=17)` equal. An invalid call is returned unchanged.
        """
        if kwargs and self._signature is not None:
            with contextlib.suppress(TypeError):
                bound = self._signature.bind(*args, **kwargs)
                return list(bound.args), bound.kwargs
        return list(args), dict(kwargs)

    def received(self, args: Sequence[object], kwargs: Mapping[str, object]) -> CallArguments:
        """Converts plain data to the values that the function would receive on a worker.

        If the conversion fails, the data is returned unchanged. The task reports the error when it
        runs.
        """
        try:
            # Encode and decode the data, as happens on the way to a worker.
            body = {"args": args, "kwargs": kwargs}
            call = self.codec.decode_noted(self.codec.encode_payload(body))
            return self._types.shape(self.codec.key_types).read_noted(**call)
        except Exception:  # noqa: BLE001 - a user's class may raise any exception
            return list(args), dict(kwargs)

    def _positional_parameters(self) -> list[Parameter]:
        kinds = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
        return [parameter for parameter in self.parameters.values() if parameter.kind in kinds]

    def are_arguments_unambiguous(
        self,
        option: str,
        names: Sequence[str],
        args: Sequence[object],
        kwargs: Mapping[str, object],
    ) -> bool:
        """Returns whether it is clear which values the parameters `names` receive in this call.

        `names` are the parameters from which the task option `option`, such as `lane`, is computed.

        Consider the function `f(session, user=None)`, submitted with one positional argument.
        `user` appears to have its default. But if a decorator supplies `session`, then `user`
        receives the argument. In such a case, this method logs a warning about `option` and returns
        False.
        """
        parameters = self._positional_parameters()
        may_be_shifted = self._types.doubt and 0 < len(args) < len(parameters)
        # A decorator would supply the first parameter. If the option is computed from that
        # parameter, assume that the caller supplies it instead, so that nothing is shifted.
        if not may_be_shifted or parameters[0].name in names:
            return True
        # After a shift, this parameter would receive the last positional argument.
        name = parameters[len(args)].name
        if name not in names or name in kwargs:
            return True
        self.warn_once(
            (option, name),
            f"{option}: pass {name!r} by keyword; it is not known which arguments the decorator "
            f"{self._types.doubt} adds",
        )
        return False

    def warn_once(self, subject: object, text: str) -> None:
        """Logs a warning, unless this task has already logged one about `subject`."""
        self._types.shape(self.codec.key_types).warn_once(subject, text)

    def _hint(self) -> str:
        """Returns advice to append to a message if a decorator may have caused the problem."""
        if not self._types.doubt:
            return ""
        return (
            f". If the decorator {self._types.doubt} changes the arguments, make a task of an "
            "undecorated function that calls this one"
        )

    def call(
        self, function: Callable[..., Any], args: Sequence[object], kwargs: Mapping[str, object]
    ) -> Any:
        """Calls a callback, such as the function in `unique=`, with the arguments of a submit.

        If each parameter of the callback has the name of one of the task's parameters, the callback
        receives those arguments by keyword. Otherwise it is called exactly like the task's
        function. In both cases, omitted arguments get the task's defaults.
        """
        if self._signature is None:
            return function(*args, **kwargs)
        bound = self._signature.bind(*args, **kwargs)
        bound.apply_defaults()
        signature = Types(function).signature
        if signature is None:
            return function(*bound.args, **bound.kwargs)
        values = {**kwargs, **bound.arguments}
        takes_any_keyword = False
        for name, parameter in signature.parameters.items():
            if parameter.kind is Parameter.VAR_KEYWORD:
                takes_any_keyword = True
            elif name not in values or parameter.kind not in _KEYWORD_KINDS:
                return function(*bound.args, **bound.kwargs)
        if not takes_any_keyword:
            values = {name: values[name] for name in signature.parameters}
        return function(**values)

    def takes(self, name: object) -> bool:
        """Returns whether the function accepts an argument with this name."""
        takes_any_keyword = any(
            parameter.kind is parameter.VAR_KEYWORD for parameter in self.parameters.values()
        )
        return name in self.parameters or (takes_any_keyword and isinstance(name, str))

    def check_name(self, option: str, name: object) -> None:
        """Raises ValueError if the function takes no argument of this name."""
        if self._signature is None:
            raise ValueError(f"{option}: the function's arguments are not known here; pass a value")
        if not self.takes(name):
            known = ", ".join(self.parameters) or "none"
            raise ValueError(
                f"{option}: the function has no argument {name!r} (it has {known}); a fixed value "
                f"goes into .options({option}=...)"
            )

    @cached_property
    def form(self) -> Schema:
        """The schema with which a parent workflow decodes this task's result."""
        schema = Schema(None) if self.raw else schema_of_task(self.codec, self._types)
        if self.encryption is None:
            return schema
        return schema._replace(encryption=self.encryption)

    def result(self, data: bytes) -> Any:
        """Decodes a stored result into the function's return value."""
        return data if self.raw else read_result(data, self.codec, self._types)

    def result_of(self, data: object) -> Any:
        """Converts a result from plain data to the function's return type."""
        return data if self.raw else self._types.shape(self.codec.key_types).read_result(data)

    def by_name(self, args: Sequence[object], kwargs: Mapping[str, object]) -> dict[str, Any]:
        """Returns the arguments of a call by parameter name.

        The value of `*args` is a tuple, and the value of `**kwargs` is a dict. Raises TypeError if
        the call does not match the signature.
        """
        if self._signature is None:
            return {f"args[{index}]": value for index, value in enumerate(args)} | dict(kwargs)
        if self._has_only_plain_parameters and len(args) == len(self.parameters) and not kwargs:
            # `bind` would return the same, but is slow.
            return dict(zip(self.parameters, args, strict=True))
        try:
            return self._signature.bind(*args, **kwargs).arguments
        except TypeError as error:
            raise TypeError(
                f"{self._title}: {error} (pass options such as delay to .options(...))"
                f"{self._hint()}"
            ) from None


def read_result(data: bytes, codec: Codec, types: Types) -> Any:
    """Decodes a stored result, and converts it to the return type in `types`."""
    call_shape = types.shape(codec.key_types)
    return call_shape.read_result(codec.decode_result(data), has_notes=codec.has_notes(data))


class HasPlaceholders(TypeError):
    """Raised when a call contains placeholders. `body` is the payload before encoding."""

    def __init__(self, title: str, body: object) -> None:
        super().__init__(
            f"{title}: an argument is the placeholder of a part; pass .spec(...) to graph.add"
        )
        self.body = body


@dataclass(slots=True, kw_only=True)
class OpenSpec(TaskSpec[Any]):
    """A task whose arguments contain placeholders. Only a graph can submit it."""

    # The payload before encoding, including the placeholders.
    body: Any
    # None, unless the task's unique key, lane or tags are computed from its arguments. A worker
    # then computes them once the placeholders are filled in. The worker knows the options in the
    # task's decorator, so this dict holds only the options that the caller has overridden.
    keys: dict[str, Any] | None

    @staticmethod
    def of(spec: TaskSpec, body: object, keys: dict[str, Any] | None) -> OpenSpec:
        """Returns an `OpenSpec` that copies its other fields from `spec`."""
        values = {field.name: getattr(spec, field.name) for field in fields(spec)}
        return OpenSpec(**values, body=body, keys=keys)

    def command(self) -> NoReturn:
        """Always raises HasPlaceholders, because this task cannot be submitted directly."""
        raise HasPlaceholders(self.name, self.body)
