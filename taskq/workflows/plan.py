"""The plan of a graph, which is its payload. `docs/graphs-reference.md` describes the format.

    {"kwargs": {"parts": [{"name": "fetch", "args": ["a.png"], "step": "image"},
                          {"name": "thumb", "args": [{"$result": "image"}, 64]}]}}

A part can refer only to those before it, so there are no cycles.
"""

from __future__ import annotations

import base64
import json
import re
from collections import Counter
from collections.abc import Callable, Generator, Mapping
from datetime import datetime
from typing import Any, NamedTuple

from taskq.client.submission import TaskSpec
from taskq.client.submitting.options import OPTIONS
from taskq.errors import InvalidRequest
from taskq.limits import CONTENT_SIZE_MAX
from taskq.messages.steps import GRAPH_NAME, NAME_SIZE_MAX, STEP_COUNT_MAX, is_name
from taskq.text.duration import parse_duration
from taskq.typed.codec import CONTENT_TYPE_HEADER, Codec, codec_of
from taskq.typed.placeholder import Placeholder

# A graph has three steps of its own: its outline, a cancel, and where it has noticed that.
PART_COUNT_MAX = STEP_COUNT_MAX - 3
# A graph stores its outline as a step, because a payload is dropped when its task completes. The
# value is JSON: [step name, task name, indices of the parts that it needs] for each part.
OUTLINE_STEP, OUTLINE_KIND = "(plan)", "graph"
# The only key of an object that stands for a result. A further `$` in front makes it a plain key.
RESULT_KEY = "$result"

_RESULT_KEYS = re.compile(r"\$+result")
_ALIASES = {"timeout": "run_timeout", "id": "task_id", "at": "run_at"}
_DURATIONS = {name for name, one in OPTIONS.items() if one.wire.endswith("_ms")} - {"run_at"}
_BODY_FIELDS = ("args", "kwargs", "payload", "payload_base64")
_FIELDS = frozenset(("name", "queue", "step", "after", "keys", "encrypted", *_BODY_FIELDS))


class Planned(NamedTuple):
    """One part of a plan."""

    step: str
    name: str
    queue: str
    # Keywords of `TaskSpec`.
    options: Mapping[str, Any]
    # None: its payload and result are bytes.
    codec: Codec | None
    # The payload as bytes, or else as data. The source of a `Placeholder` in it is an index.
    body: Any
    has_placeholders: bool
    # The indices of the parts that must complete first.
    needs: tuple[int, ...]
    # Unless it is None, the task's definition makes unique key, lane and tags, with these options.
    keys: Mapping[str, Any] | None
    # Whether its payload is encrypted with the key of the graph.
    is_encrypted: bool


class GraphPlan(NamedTuple):
    """The parts of a graph, and its result as data with placeholders."""

    parts: list[Planned]
    result: Any

    def outline(self) -> bytes:
        """The value of `OUTLINE_STEP`."""
        rows = [(part.step, part.name, part.needs) for part in self.parts]
        return json.dumps(rows, ensure_ascii=False, separators=(",", ":")).encode()


def filled(data: Any, value_of: Callable[[Any], Any], *, escapes: bool = False) -> Any:
    """A copy of plain data, with `value_of(source)` in place of each placeholder. With `escapes`,
    an object that would be read as a result gets a further `$`."""
    if isinstance(data, Placeholder):
        return value_of(data.source)
    if isinstance(data, list | tuple):
        return [filled(one, value_of, escapes=escapes) for one in data]
    if not isinstance(data, dict):
        return data
    if escapes and (key := _result_key(data)):
        data = {f"${key}": data[key]}
    return {key: filled(one, value_of, escapes=escapes) for key, one in data.items()}


def _result_key(table: dict[Any, Any]) -> str:
    key = next(iter(table)) if len(table) == 1 else None
    return key if isinstance(key, str) and _RESULT_KEYS.fullmatch(key) else ""


def check_size(size: int, part_count: int = 0, size_max: int = CONTENT_SIZE_MAX) -> None:
    """Raises ValueError if a plan is too large. It is a payload, so `size_max` is the cluster's
    `payload_size_max`, where that is known."""
    advice = "split it into graphs inside a graph, or pass less data"
    if size > size_max:
        raise ValueError(f"the plan has {size:,} bytes, and may have {size_max:,}; {advice}")
    if part_count > PART_COUNT_MAX:
        raise ValueError(f"the plan has {part_count:,} parts, and may have {PART_COUNT_MAX:,}")


def reading(payload: bytes, codec: Codec | None, queue: str) -> Generator[None, None, GraphPlan]:
    """Reads a plan, and yields after each part. `queue` is that of the graph. Raises ValueError
    that names what is wrong."""
    check_size(len(payload))
    try:
        given = _keywords(payload, codec)
        parser = _PlanParser(given["parts"], queue)
        for index, part in enumerate(given["parts"]):
            try:
                parser.add(part)
            except (TypeError, ValueError) as error:
                raise ValueError(f"parts[{index}].{error}") from None
            yield
        last = {RESULT_KEY: len(parser.parts) - 1} if parser.parts else None
        return GraphPlan(parser.parts, parser.data(given.get("result", last), {}, "result"))
    except RecursionError:
        raise ValueError("the plan is nested too deeply") from None


def _keywords(payload: bytes, codec: Codec | None) -> dict[str, Any]:
    if codec is None:
        raise ValueError("the plan must be JSON or msgpack")
    try:
        body = codec.decode(payload) if payload else {}
    except ValueError as error:
        raise ValueError(f"the plan is not {codec.name.upper()}: {error}") from None
    given = body.get("kwargs") if isinstance(body, dict) and not body.get("args") else None
    if not (isinstance(given, dict) and isinstance(given.get("parts"), list)):
        raise ValueError('kwargs: must be an object with the array "parts"')
    for name in given.keys() - {"parts", "result"}:
        raise ValueError(f"kwargs.{name!s:.60}: unknown field; the fields are: parts, result")
    check_size(0, len(given["parts"]))
    for index, part in enumerate(given["parts"]):
        if not isinstance(part, dict):
            raise ValueError(f"parts[{index}]: must be an object")
    return given


class _PlanParser:
    """Takes the parts in order. Its methods raise TypeError or ValueError, naming the field."""

    def __init__(self, given: list[dict[str, Any]], queue: str) -> None:
        self.parts: list[Planned] = []
        self._queue = queue
        self._indices: dict[str, int] = {}
        self._chosen = {one["step"] for one in given if isinstance(one.get("step"), str)}
        self._counts: Counter[str] = Counter()
        # Most parts have the same options as another, and those are checked once.
        self._checked: dict[str, dict[str, Any]] = {}

    def add(self, given: dict[str, Any]) -> None:
        given = {key: one for key, one in given.items() if one is not None}
        name, queue, keys = given.get("name"), given.get("queue", self._queue), given.get("keys")
        if not (isinstance(name, str) and name):
            raise ValueError("name: must be the name of a task")
        others = {key: one for key, one in given.items() if key not in _FIELDS}
        options = self._options(name, queue, others)
        codec = codec_of(options.get("headers", {}).get(CONTENT_TYPE_HEADER))
        after = given.get("after", [])
        if not isinstance(after, list):
            raise TypeError("after: must be an array")
        if not (keys is None or isinstance(keys, dict)):
            raise TypeError("keys: must be an object")
        if not isinstance(is_encrypted := given.get("encrypted", False), bool):
            raise TypeError("encrypted: must be true or false")
        inputs: dict[int, None] = {}
        body = self._body(given, codec, inputs)
        for index in inputs:
            self._keep_result(index)
        needs = tuple(inputs | {self._index(one, "after"): None for one in after})
        step = self._step(given.get("step"), name)
        self._indices[step] = len(self.parts)
        self.parts.append(
            Planned(
                step, name, queue, options, codec, body, bool(inputs), needs, keys, is_encrypted
            )
        )

    def _keep_result(self, index: int) -> None:
        """Otherwise the parts that take it would get None."""
        part = self.parts[index]
        if not part.options.get("keep_result", True):
            self.parts[index] = part._replace(options={**part.options, "keep_result": True})

    def _options(self, name: str, queue: Any, given: dict[str, Any]) -> dict[str, Any]:
        key = repr((name, queue, given))
        if key not in self._checked:
            options = dict(map(_option, given, given.values()))
            if not isinstance(options.get("headers", {}), dict):
                raise TypeError("headers: must be an object")
            try:
                TaskSpec(name=name, queue=queue, **options).command()
            except InvalidRequest as error:
                raise ValueError(error.message.removeprefix("submit: ")) from None
            self._checked[key] = options
        return self._checked[key]

    def _body(self, given: dict[str, Any], codec: Codec | None, inputs: dict[int, None]) -> Any:
        said = {name: given[name] for name in _BODY_FIELDS if name in given}
        if len(said) > 1 and (whole := said.keys() - {"args", "kwargs"}):
            raise ValueError(f"{max(whole)}: cannot be combined with {min(said)}")
        if "payload_base64" in said or not said:
            try:
                return base64.b64decode(said.get("payload_base64", ""), validate=True)
            except (TypeError, ValueError):
                raise ValueError("payload_base64: must be Base64 text") from None
        for name, kind, title in (("args", list, "an array"), ("kwargs", dict, "an object")):
            if not isinstance(said.get(name, kind()), kind):
                raise TypeError(f"{name}: must be {title}")
        if given["name"] != GRAPH_NAME:  # its results are those of its own parts
            said = {name: self.data(one, inputs, name) for name, one in said.items()}
        body = said.get("payload", said)
        if codec is None and not isinstance(body, Placeholder):
            raise ValueError(f"{min(said)}: needs the content type of JSON or msgpack")
        return body

    def data(self, given: Any, inputs: dict[int, None], field: str) -> Any:
        """A copy with placeholders. Their parts are added to `inputs`."""
        if isinstance(given, list):
            return [self.data(one, inputs, field) for one in given]
        if not isinstance(given, dict):
            return given
        if (key := _result_key(given)) == RESULT_KEY:
            inputs[index := self._index(given[key], field)] = None
            return Placeholder(index)
        if key:
            given = {key[1:]: given[key]}
        return {key: self.data(one, inputs, field) for key, one in given.items()}

    def _index(self, given: Any, field: str) -> int:
        index = self._indices.get(given) if isinstance(given, str) else given
        if type(index) is not int or not 0 <= index < len(self.parts):
            raise ValueError(f"{field}: {given!r:.220} is not the step or index of an earlier part")
        return index

    def _step(self, given: Any, name: str) -> str:
        if given is not None:
            check_step(given, self._indices)
            return str(given)
        while True:
            self._counts[name] += 1
            step = name if self._counts[name] == 1 else f"{name} {self._counts[name]}"
            if not (step in self._chosen or step in self._indices or step == OUTLINE_STEP):
                return step


def check_step(name: Any, taken: Mapping[str, Any]) -> None:
    """Raises ValueError unless a part may be given this name."""
    if not (isinstance(name, str) and is_name(name)):
        raise ValueError(f"step: must be 1 to {NAME_SIZE_MAX} printable characters")
    if name in taken or name.partition("/")[0] == OUTLINE_STEP:
        raise ValueError(f"step: the name {name!r} is used twice in one graph")


def _option(field: Any, value: Any) -> tuple[str, Any]:
    name = _ALIASES.get(field, field)
    if name not in OPTIONS:
        known = ", ".join(sorted(_FIELDS))
        raise ValueError(f"{field!s:.60}: unknown field; the fields are {known}, and the options")
    try:
        if isinstance(value, str) and name in _DURATIONS:
            return name, parse_duration(value)
        if isinstance(value, str) and name == "run_at":
            return name, datetime.fromisoformat(value)
    except ValueError as error:
        raise ValueError(f"{field}: {error}") from None
    return name, value
