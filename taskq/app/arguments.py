"""A call's arguments as a task's payload. What cannot be carried is named before it is sent."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields
from functools import cached_property
from inspect import Parameter
from typing import Any, NoReturn

from taskq.client.runtime.current_run import current_workflow
from taskq.client.submission import TaskSpec
from taskq.functions.encryption import Encrypted
from taskq.typed.codec import CONTENT_TYPE_HEADER, JSON, Codec
from taskq.typed.placeholder import Placeholder
from taskq.typed.reading import Reading
from taskq.typed.shape import Mismatch, Shape, kind_of
from taskq.typed.signature import CallArguments, Types
from taskq.typed.untyped import UNTYPED
from taskq.workflows.runs.values import Schema, schema_of_task

CONTENT_TYPE_BYTES = "application/octet-stream"
_NAMED = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)


class Arguments:
    """The arguments that a function with these `types` takes, and how `codec` writes them.

    `title` begins the messages. A `raw` function takes one argument, the bytes. Payloads and
    results are in clear here; `encryption` is what the app applies to them.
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
        self.headers: dict[str, str] = {}
        if self.raw:
            self.headers = {CONTENT_TYPE_HEADER: CONTENT_TYPE_BYTES}
        elif codec is not JSON:
            self.headers = {CONTENT_TYPE_HEADER: codec.content_type}
        self.codec = codec
        self._title = title
        self._types = types
        self._signature = types.signature
        self.parameters = dict(types.signature.parameters) if types.signature else {}

    def pack(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        """The payload. Raises TypeError where the function does not take such arguments, or where
        the codec cannot carry one, whose name and place the message says; HasPlaceholders if that
        is all that is wrong."""
        bound = self.by_name(args, kwargs)
        if self.raw:
            (payload,) = bound.values() if len(bound) == 1 else (None,)
            if isinstance(payload, Placeholder):
                raise HasPlaceholders(self._title, payload)
            if not isinstance(payload, bytes | bytearray | memoryview):
                raise TypeError(f"{self._title}: a raw task takes one argument, bytes")
            return bytes(payload)
        if not (args or kwargs):
            return b""
        if self._types.doubt:
            self._check_places(args)
        args, kwargs = self.data(args, kwargs)
        body: dict[str, Any] = {}
        if args:
            body["args"] = args
        if kwargs:
            body["kwargs"] = kwargs
        try:
            return self.codec.encode(body)
        except TypeError:  # `data` has refused all else
            raise HasPlaceholders(self._title, body) from None

    def data(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> CallArguments:
        """The arguments as plain data. Raises TypeError."""
        call = self._types.shape(self.codec.key_types)

        def write(place: str, shape: Shape, value: Any) -> Any:
            if shape is UNTYPED and not self.codec.flaw(value, place):
                return value
            try:
                data = call.write(place, shape, value)
            except Mismatch as mismatch:
                raise TypeError(f"{self._title}: argument {mismatch}{self._hint()}") from None
            if flaw := self.codec.flaw(data, place):
                raise TypeError(f"{self._title}: argument {flaw}")
            return data

        if current_workflow.get(None) is None:
            return call.each(write, args, kwargs)
        return Reading(checks_time=False)(call.each, write, args, kwargs)  # alike in every run

    def with_defaults(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> CallArguments:
        """A call that `pack` has taken, with the defaults of the arguments that it leaves out."""
        given, args, kwargs = self.by_name(args, kwargs), list(args), dict(kwargs)
        for place, (name, parameter) in enumerate(self.parameters.items()):
            if name in given or parameter.default is parameter.empty:
                continue
            with contextlib.suppress(TypeError):  # a default that no submit could give
                if parameter.kind in _NAMED:
                    self.data((), {name: parameter.default})
                    kwargs[name] = parameter.default
                elif place == len(args):
                    self.data([*args, parameter.default], {})
                    args.append(parameter.default)
        return args, kwargs

    def normalized(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> CallArguments:
        """Returns a call in which each argument is passed by position if it can be, so that
        `f(17)` and `f(number=17)` are equal. An invalid call is returned as it is."""
        if kwargs and self._signature is not None:
            with contextlib.suppress(TypeError):
                bound = self._signature.bind(*args, **kwargs)
                return list(bound.args), bound.kwargs
        return list(args), dict(kwargs)

    def received(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> CallArguments:
        """The values that the function gets for this plain data; the data itself if it does not
        fit."""
        try:
            call = self.codec.decode(self.codec.encode([args, kwargs]))
            return self._types.shape(self.codec.key_types).read(*call)
        except Exception:  # noqa: BLE001 - a class may raise anything; the task's run reports it
            return list(args), dict(kwargs)

    def _check_places(self, args: Sequence[Any]) -> None:
        """Warns of a value that loses its type if a decorator moves it to a later parameter."""
        places = [one for one in self.parameters.values() if one.kind <= one.POSITIONAL_OR_KEYWORD]
        call = self._types.shape(self.codec.key_types)
        for index, value in enumerate(args if len(args) < len(places) else ()):
            is_bare = places[index].annotation is Parameter.empty
            if is_bare and call.converts_later(index) and self.codec.flaw(value, ""):
                name, kind = places[index].name, kind_of(value)
                self.warn_once(
                    name, f"argument {name} is {kind}, but has no annotation{self._hint()}"
                )

    def is_certain(
        self, option: str, names: Sequence[str], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> bool:
        """False, with a warning, if one of `names` seems to have its default, but gets the last of
        `args` if a decorator passes a first argument of its own."""
        places = [one for one in self.parameters.values() if one.kind <= one.POSITIONAL_OR_KEYWORD]
        if not (self._types.doubt and 0 < len(args) < len(places)) or places[0].name in names:
            return True
        if (name := places[len(args)].name) not in names or name in kwargs:
            return True
        self.warn_once(
            (option, name),
            f"{option}: pass {name!r} by keyword; it is not known which arguments the decorator "
            f"{self._types.doubt} adds",
        )
        return False

    def warn_once(self, subject: object, text: str) -> None:
        """Logs the first warning about `subject` of this task."""
        self._types.shape(self.codec.key_types).warn_once(subject, text)

    def _hint(self) -> str:
        if not self._types.doubt:
            return ""
        return (
            f". If the decorator {self._types.doubt} changes the arguments, make a task of an "
            "undecorated function that calls this one"
        )

    def call(
        self, function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> Any:
        """Calls another function with the arguments of a submit. It gets those that it names, or
        else all, in the order of the task's function. Defaults are filled in."""
        if self._signature is None:
            return function(*args, **kwargs)
        bound = self._signature.bind(*args, **kwargs)
        bound.apply_defaults()
        wanted, values = Types(function).signature, {**kwargs, **bound.arguments}
        if wanted is not None and all(
            one.kind is one.VAR_KEYWORD or (name in values and one.kind in _NAMED)
            for name, one in wanted.parameters.items()
        ):
            if all(one.kind in _NAMED for one in wanted.parameters.values()):
                values = {name: values[name] for name in wanted.parameters}
            return function(**values)
        return function(*bound.args, **bound.kwargs)

    def takes(self, name: object) -> bool:
        """Whether the function takes an argument of this name."""
        takes_any = any(one.kind is one.VAR_KEYWORD for one in self.parameters.values())
        return name in self.parameters or (takes_any and isinstance(name, str))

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
        """How a workflow reads the result."""
        form = Schema(None) if self.raw else schema_of_task(self.codec, self._types)
        return form if self.encryption is None else form._replace(encryption=self.encryption)

    def result(self, data: bytes) -> Any:
        """What the function has returned."""
        return data if self.raw else self.result_of(self.codec.decode_result(data))

    def result_of(self, data: Any) -> Any:
        """The same from decoded data."""
        return data if self.raw else self._types.shape(self.codec.key_types).read_result(data)

    def by_name(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        """The arguments by their parameters; `*args` is a tuple, `**kwargs` a dict. Raises
        TypeError."""
        if self._signature is None:
            return {f"args[{place}]": value for place, value in enumerate(args)} | dict(kwargs)
        try:
            return self._signature.bind(*args, **kwargs).arguments
        except TypeError as error:
            raise TypeError(
                f"{self._title}: {error} (pass options such as delay to .options(...))"
                f"{self._hint()}"
            ) from None


def read_result(data: bytes, codec: Codec, types: Types) -> Any:
    """A result as the type that its function has annotated."""
    return types.shape(codec.key_types).read_result(codec.decode_result(data))


class HasPlaceholders(TypeError):
    """A call cannot be packed yet. `body` is its payload as data."""

    def __init__(self, title: str, body: Any) -> None:
        super().__init__(
            f"{title}: an argument is the placeholder of a part; pass .spec(...) to graph.add"
        )
        self.body = body


@dataclass(slots=True, kw_only=True)
class OpenSpec(TaskSpec[Any]):
    """A spec whose arguments have placeholders. Only a graph can submit it.

    `body` stands for the payload. If the unique key, lane or tags depend on the arguments, `keys`
    has those of their options that differ from the task's definition.
    """

    body: Any
    keys: dict[str, Any] | None

    @staticmethod
    def of(spec: TaskSpec, body: Any, keys: dict[str, Any] | None) -> OpenSpec:
        """With the fields of a spec."""
        given = {one.name: getattr(spec, one.name) for one in fields(spec)}
        return OpenSpec(**given, body=body, keys=keys)

    def command(self) -> NoReturn:
        """Raises TypeError."""
        raise HasPlaceholders(self.name, self.body)
