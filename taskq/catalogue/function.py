"""A published function: checks a call that is given as JSON, and makes its task.

Options, unique keys, lanes and tags are made by the code of Python's own submit. That gets a
signature without annotations, and each argument in the form that its annotation would have written.
`taskq/app/publishing.py` writes the definition, but any key of a worker can, so it is not trusted.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping
from difflib import SequenceMatcher
from functools import lru_cache
from inspect import Parameter, Signature
from typing import Any, NamedTuple

from taskq.app.arguments import Arguments
from taskq.app.given_options import MADE_OF_ARGUMENTS, GivenOptions
from taskq.app.keys import CallKeys, tags_of_call
from taskq.catalogue.checking import Check
from taskq.client.submission import TaskSpec
from taskq.errors import ErrorCode, NotFound, RequestRefused
from taskq.functions.hooks.carry import HEADER_PREFIX, Carry
from taskq.limits import BATCH_COUNT_MAX
from taskq.messages.catalogue import Function, GetFunction, ListFunctions
from taskq.primitives.slices import Steps
from taskq.typed.codec import JSON, codec_named
from taskq.typed.scalars import BY_FORMAT, Base64
from taskq.typed.schemas import JsonSchema, cleaned
from taskq.typed.shape import Mismatch
from taskq.typed.signature import CallArguments, Types

# The question for `with_similar`.
ALL_NAMES = ListFunctions(limit=BATCH_COUNT_MAX, names_only=True)
# Values that the keys of one call are made of, at most: that work cannot pause.
KEY_VALUE_COUNT_MAX = 1_000
ARGUMENT_COUNT_MAX = 255
# From 0 to 1, as `difflib` counts.
_SIMILARITY = 0.6
_ONLY_PYTHON = "whose exact form only Python knows, as for all floats, objects and models"
_NOT_KNOWN = (ErrorCode.NOT_FOUND, ErrorCode.UNKNOWN_MESSAGE, ErrorCode.WRONG_STATE)

Ask = Callable[[Any], Awaitable[Any]]


class MustBeGiven(ValueError):
    """A call lacks `options` that only Python could make of its arguments."""

    def __init__(self, options: list[str], why: str) -> None:
        super().__init__(f"{', '.join(options)}: must be given with this call, because {why}")
        self.options = options


class Argument(NamedTuple):
    """A parameter. `*args` is given as an array under its name, `**kwargs` as further names."""

    parameter: Parameter
    required: bool
    schema: JsonSchema
    # See `Shape.key_form`.
    key_form: str
    # It has a default, which is not published.
    is_withheld: bool
    # Whether the codec writes it otherwise than JSON does: as a "whole", or somewhere "inside".
    binary: str

    @staticmethod
    def of(data: Mapping[str, Any]) -> Argument:
        """Reads its part of a definition."""
        kind, schema = getattr(Parameter, data["kind"].upper()), cleaned(data["schema"])
        return Argument(
            Parameter(data["name"], kind, default=data.get("default", Parameter.empty)),
            bool(data["required"]),
            {"type": "array", "items": schema} if kind is Parameter.VAR_POSITIONAL else schema,
            str(data["key_form"]),
            bool(data.get("default_withheld")),
            str(data.get("binary", "")),
        )

    def bindable(self) -> Parameter:
        """The parameter, with a default that no key includes if its own is not known."""
        one = self.parameter
        is_variadic = one.kind in (one.VAR_POSITIONAL, one.VAR_KEYWORD)
        is_known = self.required or is_variadic or one.default is not one.empty
        return one if is_known else one.replace(default=object())


class PublishedFunction:
    """Made by `read_function`, and never changed."""

    def __init__(self, queue: str, name: str, data: Mapping[str, Any]) -> None:
        self.queue, self.name = queue, name
        self.summary, self.is_encrypted = str(data["summary"]), bool(data["encrypted"])
        self.refuses_clear = bool(data.get("refuses_clear"))
        self.options = dict(data["options"].items())
        # The options that code of the app makes, so that each call must bring them.
        self._by_function = [one for one in MADE_OF_ARGUMENTS if one in data["computed"]]
        self.computed = list(MADE_OF_ARGUMENTS) if data.get("submit_hook") else self._by_function
        self.result = cleaned(data["result"])
        self.definitions, self.signals, self.answers, self.values = (
            {key: cleaned(one) for key, one in data[part].items()}
            for part in ("$defs", "signals", "answers", "values")
        )
        listed = [Argument.of(one) for one in data["arguments"][:ARGUMENT_COUNT_MAX]]
        types = Types(None)
        types.signature = self._signature = Signature([one.bindable() for one in listed])
        # That of `**kwargs`, which is not among `arguments`.
        self.further: Argument | None = None
        if listed and listed[-1].parameter.kind is Parameter.VAR_KEYWORD:
            self.further = listed.pop()
        self.arguments = {one.parameter.name: one for one in listed}
        is_raw = data["codec"] == "raw"
        codec = JSON if is_raw else codec_named(data["codec"])
        self._payloads, self._keys = (
            Arguments(name, types, codec, raw=is_raw),
            Arguments(name, types, codec),
        )
        self._carry = Carry.of_data(data["carry"])
        # The headers of the carried variables that are part of unique keys.
        self.carried = [HEADER_PREFIX + name for name in data["carry"]]
        self._settings = GivenOptions.of_data(self.options, queue, self._keys)
        self._settings.check(name, self._keys)

    def check_signal(self, name: str, value: Any) -> Steps[None]:
        """Raises ValueError if the type of the signal is known, and the value does not fit it."""
        yield from Check(self.definitions).require(self.signals.get(name, {}), value, "value")

    def spec(self, named: Mapping[str, Any], options: Mapping[str, Any]) -> Steps[TaskSpec]:
        """The task of a call. `options` are those of `Task.options`, and override the function's.
        Raises ValueError, which names the argument or the option."""
        if self.is_encrypted:
            raise ValueError(f"{self.name} is encrypted, so only its app can submit it")
        yield from self._check(named)
        if missing := [one for one in self.computed if one not in options]:
            why = "the app may compute that by a function or a submit hook"
            raise MustBeGiven(missing, f"{why}. An empty value does without that code")
        of_hook = set(self.computed).difference(self._by_function)
        options = {name: one for name, one in options.items() if one or name not in of_hook}
        try:
            settings = self._settings.changed(options, self.name)
            if options:
                settings.check(self.name, self._keys)
            yield
            spec = settings.spec(self.name, self._packed(named), self._payloads.headers)
            yield
            self._add_keys(spec, settings, named, has_tags="tags" in options)
        except (TypeError, RecursionError) as error:
            raise ValueError(str(error)) from None
        return spec

    def _check(self, named: Mapping[str, Any]) -> Steps[None]:
        check = Check(self.definitions)
        for name, value in named.items():
            if (argument := self.arguments.get(name, self.further)) is None:
                known = ", ".join(self.arguments) or "none"
                raise ValueError(
                    f"{name[:60]}: unknown argument; those of {self.name} are: {known}"
                )
            yield from check.require(argument.schema, value, name[:60])
        for name, argument in self.arguments.items():
            if argument.required and name not in named:
                raise ValueError(f"{name}: is a required argument of {self.name}")

    def _packed(self, named: Mapping[str, Any]) -> bytes:
        named = dict(named)
        for name, value in named.items():
            argument = self.arguments.get(name, self.further)
            if argument is None or not argument.binary or value is None:
                continue
            if argument.binary != "whole":
                raise ValueError(f"{name}: holds bytes or keys of msgpack, which JSON cannot give")
            try:
                named[name] = Base64(bytes).read(value)
            except Mismatch:
                raise ValueError(f"{name}: must be base64") from None
        args, kwargs = self._placed(named)
        if self._payloads.raw:
            return self._payloads.pack(args, kwargs)
        body = {part: one for part, one in (("args", args), ("kwargs", kwargs)) if one}
        return self._payloads.codec.encode(body) if body else b""

    def _placed(self, named: Mapping[str, Any]) -> CallArguments:
        """The call, with those arguments by position that Python takes in no other way."""
        args: list[Any] = []
        kwargs, waiting = dict(named), deque[Parameter]()
        for name, argument in self.arguments.items():
            waiting.append(one := argument.parameter)
            if name not in named or one.kind not in (one.POSITIONAL_ONLY, one.VAR_POSITIONAL):
                continue
            while waiting:
                one = waiting.popleft()
                if (value := kwargs.pop(one.name, one.default)) is one.empty:
                    raise ValueError(f"{one.name}: is required if {name} is given")
                args += value if one.kind is one.VAR_POSITIONAL else [value]
        return args, kwargs

    def by_name(self, args: list[Any]) -> dict[str, Any]:
        """Positional arguments as `spec` takes them. Raises TypeError if there are too many."""
        named = self._signature.bind_partial(*args).arguments
        return {name: list(one) if type(one) is tuple else one for name, one in named.items()}

    # --- unique key, lane and tags ----------------------------------------------------------------

    def _add_keys(
        self, spec: TaskSpec, settings: GivenOptions, named: Mapping[str, Any], *, has_tags: bool
    ) -> None:
        if not (settings.has_keys or settings.tags):
            return
        if len(named) > KEY_VALUE_COUNT_MAX:
            raise ValueError(f"{self.name} takes at most {KEY_VALUE_COUNT_MAX:,} arguments here")
        # Arguments that no key reads may be large, so they are replaced.
        data: dict[str, Any] = {name: [None] * bool(one) for name, one in named.items()}
        tags, room = list(settings.tags), [KEY_VALUE_COUNT_MAX]
        for option in MADE_OF_ARGUMENTS:
            for name in self._read_by(option, settings, named):
                try:
                    data |= self._key_data(name, named, room)
                except Mismatch as mismatch:
                    if not (option == "tags" and has_tags):
                        why = f"it is made of {name[:60]}, {mismatch.problem}"
                        raise MustBeGiven([option], why) from None
                    tags = [one for one in tags if one != name]
        carried = self._carry.in_keys(spec.headers or {})
        keys = CallKeys(self.name, self._keys, *self._placed(data), carried)
        if settings.has_keys:
            settings.add_keys(spec, keys)
        if tags:
            spec.tags = tags_of_call(tags, self._keys, keys)

    def _read_by(self, option: str, settings: GivenOptions, named: Iterable[str]) -> list[str]:
        """The arguments that an option is made of. A name that the call lacks may be misspelt, and
        `CallKeys` then takes all of them."""
        everything = dict.fromkeys([*self.arguments, *named])
        names = settings.names_in(option, self._keys)
        if names is None or (option == "unique" and any(one not in everything for one in names)):
            return list(everything)
        return names

    def _key_data(self, name: str, named: Mapping[str, Any], room: list[int]) -> dict[str, Any]:
        argument = self.arguments.get(name, self.further)
        if argument is not None and name in named:
            return {name: _as_python_writes(named[name], argument.key_form, room)}
        if argument is not None and argument.is_withheld:
            raise Mismatch("whose default is not published. Or pass that argument")
        if argument is self.further and name in self._keys.parameters:
            raise Mismatch(_ONLY_PYTHON)
        return {}


def _as_python_writes(data: Any, form: str, room: list[int]) -> Any:
    """`room` has the number of values that may still follow. Raises Mismatch."""
    room[0] -= 1
    if room[0] < 0:
        raise Mismatch(f"which has more than {KEY_VALUE_COUNT_MAX:,} values")
    if data is None:
        return None
    if form and isinstance(data, list):
        return [_as_python_writes(one, form, room) for one in data]
    if form in BY_FORMAT:
        return BY_FORMAT[form].write(data)
    if form == "integer" and isinstance(data, int):
        return int(data)
    if form == "plain" and isinstance(data, str | int):
        return data
    raise Mismatch(_ONLY_PYTHON)


@lru_cache(maxsize=64)
def read_function(function: Function) -> PublishedFunction:
    """Raises RequestRefused if the definition is not one that this version can follow."""
    try:
        data = JSON.decode(function.definition)
        if flaw := JSON.flaw(data, "it"):
            raise ValueError(flaw)
        return PublishedFunction(function.queue, function.name, data)
    except Exception as error:  # noqa: BLE001 - any part may be missing, or of any type
        text = (
            f"the definition of {function.name} is invalid, or of a newer version: {error!a:.300}"
        )
        raise RequestRefused(ErrorCode.WRONG_STATE.value, text) from None


async def find_function(ask: Ask, queue: str, name: str) -> PublishedFunction | None:
    """A function, or None if nothing is known of it."""
    try:
        return read_function(await ask(GetFunction(queue, name))) if name else None
    except RequestRefused as error:
        if error.code not in _NOT_KNOWN:
            raise
    return None


def with_similar(error: NotFound, name: str, known: Iterable[Function]) -> Steps[NotFound]:
    """The error for a function that nobody has published, with the most similar ones."""
    matcher, ranked = SequenceMatcher(b=name.rpartition(".")[2][:60].lower()), []
    for one in known:
        matcher.set_seq1(one.name.rpartition(".")[2][:60].lower())
        if matcher.quick_ratio() >= _SIMILARITY and matcher.ratio() >= _SIMILARITY:
            ranked.append((-matcher.ratio(), f"{one.name} in {one.queue}"))
        yield
    similar = ", ".join(text for _, text in sorted(ranked)[:3])
    advice = f"similar functions: {similar}" if similar else "start a worker of its app"
    return NotFound(error.code, f"{error.message}; {advice}")
