"""Parses and validates the plan of a graph.

The tasks of a graph are its *parts*, which may use each other's results. The *plan* lists them, and
is the payload of the graph's task:

    {"kwargs": {"parts": [{"name": "fetch", "args": ["a.png"], "step": "image"},
                          {"name": "thumb", "args": [{"$result": "image"}, 64]}]}}

A part can refer only to earlier parts, so there are no cycles. `docs/reference/graphs.md` describes
the format.
"""

import base64
import json
import re
from collections import Counter
from collections.abc import Callable, Generator, Mapping
from datetime import datetime
from typing import Any, NamedTuple

from taskq.client.submission import TaskSpec, submit_problem
from taskq.client.submitting.options import OPTIONS
from taskq.errors import InvalidRequest
from taskq.limits import CONTENT_SIZE_MAX
from taskq.messages.steps import GRAPH_NAME, NAME_SIZE_MAX, STEP_COUNT_MAX, is_name
from taskq.text.duration import parse_duration
from taskq.typed.codec import CONTENT_TYPE_HEADER, Codec, codec_of
from taskq.typed.placeholder import Placeholder

# Each part is stored as one step of the workflow. Three more steps are needed: one for the outline
# (see below), and two to record a cancellation.
PART_COUNT_MAX = STEP_COUNT_MAX - 3
# The *outline* describes a graph's structure for display. It is stored as a step, because a payload
# is dropped when its task completes. The value is JSON: [step name, task name, indices of the parts
# that it needs] for each part.
OUTLINE_STEP = "(plan)"
OUTLINE_KIND = "graph"
# `{"$result": "image"}` refers to the result of the part "image". To pass such an object as plain
# data, write its key as "$$result".
RESULT_KEY = "$result"

_RESULT_KEYS = re.compile(r"\$+result")
_ALIASES = {"timeout": "run_timeout", "id": "task_id", "at": "run_at"}
# The options that are sent in milliseconds are durations, except for `run_at`, which is a date.
_DURATIONS = {name for name, option in OPTIONS.items() if option.wire.endswith("_ms")} - {"run_at"}
_WITH_UNITS = {*_DURATIONS, "lane_rate"}
_BODY_FIELDS = ("args", "kwargs", "payload", "payload_base64")
_FIELDS = frozenset(("name", "queue", "step", "after", "keys", "encrypted", *_BODY_FIELDS))


class Planned(NamedTuple):
    """One part of a plan."""

    # The part's unique name in the graph.
    step: str
    # The name of its task.
    name: str
    queue: str
    # Keywords of `TaskSpec`.
    options: Mapping[str, Any]
    # None if the payload and the result are raw bytes.
    codec: Codec | None
    # The payload, as bytes or as data. Each `Placeholder` in it holds the index of a part.
    body: Any
    has_placeholders: bool
    # The indices of the parts that must complete first.
    needs: tuple[int, ...]
    # If not None, the task's unique key, lane and tags are computed from the options of its
    # decorator. The options in this mapping override the decorator's.
    keys: Mapping[str, Any] | None
    # Whether its payload is encrypted with the key of the graph.
    is_encrypted: bool


class GraphPlan(NamedTuple):
    """The parts of a graph, and its result as data with placeholders."""

    parts: list[Planned]
    result: Any

    def outline(self) -> bytes:
        """Returns the value to store for `OUTLINE_STEP`."""
        rows = [(part.step, part.name, part.needs) for part in self.parts]
        return json.dumps(rows, ensure_ascii=False, separators=(",", ":")).encode()


def filled(data: object, value_of: Callable[[Any], Any], *, escapes: bool = False) -> Any:
    """Returns a copy of plain data, with `value_of(source)` in place of each placeholder.

    With `escapes`, a key that would be mistaken for `RESULT_KEY` is prefixed with another `$`.
    """
    if isinstance(data, Placeholder):
        return value_of(data.source)
    if isinstance(data, list | tuple):
        return [filled(item, value_of, escapes=escapes) for item in data]
    if not isinstance(data, dict):
        return data
    if escapes:
        key = _result_key(data)
        if key:
            data = {f"${key}": data[key]}
    return {key: filled(item, value_of, escapes=escapes) for key, item in data.items()}


def _result_key(table: dict[Any, Any]) -> str:
    """Returns a dict's only key if that is `RESULT_KEY`, escaped or not. Otherwise returns ""."""
    if len(table) == 1:
        (key,) = table
        if isinstance(key, str) and _RESULT_KEYS.fullmatch(key):
            return key
    return ""


def check_size(size: int, part_count: int = 0, size_max: int = CONTENT_SIZE_MAX) -> None:
    """Raises ValueError if a plan has too many bytes or parts.

    Callers that know the cluster's `payload_size_max` pass it as `size_max`.
    """
    advice = "split it into graphs inside a graph, or pass less data"
    if size > size_max:
        raise ValueError(f"the plan has {size:,} bytes, and may have {size_max:,}; {advice}")
    if part_count > PART_COUNT_MAX:
        raise ValueError(f"the plan has {part_count:,} parts, and may have {PART_COUNT_MAX:,}")


def reading(
    payload: bytes, codec: Codec | None, queue: str, *, is_stored: bool = True
) -> Generator[None, None, GraphPlan]:
    """Parses a plan. The generator yields after each part, and finally returns the plan.

    `queue` is the default queue of the parts. `is_stored` is false for a plan that the cluster has
    not accepted yet. Raises ValueError, naming the invalid field.
    """
    check_size(len(payload))
    try:
        keywords = _keywords(payload, codec)
        parser = _PlanParser(keywords["parts"], queue)
        for index, part in enumerate(keywords["parts"]):
            try:
                parser.add(_with_minutes(part) if is_stored else part)
            except (TypeError, ValueError) as error:
                raise ValueError(f"parts[{index}].{error}") from None
            yield
        # By default, a graph returns the result of its last part.
        default = {RESULT_KEY: len(parser.parts) - 1} if parser.parts else None
        result = parser.data(keywords.get("result", default), inputs={}, field="result")
        return GraphPlan(parser.parts, result)
    except RecursionError:
        raise ValueError("the plan is nested too deeply") from None


def _keywords(payload: bytes, codec: Codec | None) -> dict[str, Any]:
    """Decodes a payload, checks its outer structure, and returns its keyword arguments."""
    if codec is None:
        raise ValueError("the plan must be JSON or msgpack")
    try:
        body = codec.decode_noted(payload) if payload else {}
    except ValueError as error:
        raise ValueError(f"the plan is not {codec.name.upper()}: {error}") from None
    keywords = None
    if isinstance(body, dict) and not body.get("args"):
        keywords = body.get("kwargs")
    if not (isinstance(keywords, dict) and isinstance(keywords.get("parts"), list)):
        raise ValueError('kwargs: must be an object with the array "parts"')
    unknown = keywords.keys() - {"parts", "result"}
    if unknown:
        name = next(iter(unknown))
        raise ValueError(f"kwargs.{name!s:.60}: unknown field; the fields are: parts, result")
    check_size(size=0, part_count=len(keywords["parts"]))
    for index, part in enumerate(keywords["parts"]):
        if not isinstance(part, dict):
            raise ValueError(f"parts[{index}]: must be an object")
    return keywords


class _PlanParser:
    """Parses the parts in order. Its methods raise TypeError or ValueError, naming the field."""

    def __init__(self, parts: list[dict[str, Any]], queue: str) -> None:
        self.parts: list[Planned] = []
        self._queue = queue
        # The index of each parsed part, by step name.
        self._indices: dict[str, int] = {}
        # The explicit step names in the whole plan. Generated names must avoid them.
        self._explicit_steps = {part["step"] for part in parts if isinstance(part.get("step"), str)}
        # How many step names have been generated from each task name.
        self._counts: Counter[str] = Counter()
        # A cache of validated options, because most parts have the same options.
        self._checked: dict[str, dict[str, Any]] = {}

    def add(self, fields: dict[str, Any]) -> None:
        """Validates the next part, and appends it to `parts`."""
        fields = {key: value for key, value in fields.items() if value is not None}
        name = fields.get("name")
        queue = fields.get("queue", self._queue)
        keys = fields.get("keys")
        if not (isinstance(name, str) and name):
            raise ValueError("name: must be the name of a task")
        option_fields = {key: value for key, value in fields.items() if key not in _FIELDS}
        options = self._options(name, queue, option_fields)
        codec = codec_of(options.get("headers", {}).get(CONTENT_TYPE_HEADER))
        after = fields.get("after", [])
        if not isinstance(after, list):
            raise TypeError("after: must be an array")
        if not (keys is None or isinstance(keys, dict)):
            raise TypeError("keys: must be an object")
        is_encrypted = fields.get("encrypted", False)
        if not isinstance(is_encrypted, bool):
            raise TypeError("encrypted: must be true or false")
        # An ordered set of the indices of the parts whose results this part uses.
        inputs: dict[int, None] = {}
        body = self._body(fields, codec, inputs)
        for index in inputs:
            self._keep_result(index)
        predecessors = dict.fromkeys(self._index(reference, "after") for reference in after)
        needs = tuple(inputs | predecessors)
        step = self._step(fields.get("step"), name)
        self._indices[step] = len(self.parts)
        self.parts.append(
            Planned(
                step, name, queue, options, codec, body, bool(inputs), needs, keys, is_encrypted
            )
        )

    def _keep_result(self, index: int) -> None:
        """Forces a part to keep its result, because later parts would otherwise receive None."""
        part = self.parts[index]
        # The option is set even if it is the default, which a published function could change.
        self.parts[index] = part._replace(options={**part.options, "keep_result": True})

    def _options(self, name: str, queue: Any, fields: dict[str, Any]) -> dict[str, Any]:
        """Validates the options of a part, and returns them as keywords of `TaskSpec`."""
        key = repr((name, queue, fields))
        if key not in self._checked:
            options = dict(_option(field, value) for field, value in fields.items())
            if not isinstance(options.get("headers", {}), dict):
                raise TypeError("headers: must be an object")
            try:
                TaskSpec(name=name, queue=queue, **options).command()
            except InvalidRequest as error:
                raise ValueError(submit_problem(error)) from None
            self._checked[key] = options
        return self._checked[key]

    def _body(self, fields: dict[str, Any], codec: Codec | None, inputs: dict[int, None]) -> Any:
        """Returns the payload of a part, and adds the referenced parts to `inputs`."""
        body_fields = {name: fields[name] for name in _BODY_FIELDS if name in fields}
        payload_fields = body_fields.keys() - {"args", "kwargs"}
        if len(body_fields) > 1 and payload_fields:
            # Name the alphabetically last and first fields, so that the two names differ.
            raise ValueError(f"{max(payload_fields)}: cannot be combined with {min(body_fields)}")
        # A part without any of these fields gets an empty payload.
        if "payload_base64" in body_fields or not body_fields:
            try:
                return base64.b64decode(body_fields.get("payload_base64", ""), validate=True)
            except TypeError, ValueError:
                raise ValueError("payload_base64: must be Base64 text") from None
        for name, kind, title in (("args", list, "an array"), ("kwargs", dict, "an object")):
            if name in body_fields and not isinstance(body_fields[name], kind):
                raise TypeError(f"{name}: must be {title}")
        if fields["name"] != GRAPH_NAME:  # References in a nested graph mean that graph's parts.
            body_fields = {
                name: self.data(value, inputs, name) for name, value in body_fields.items()
            }
        # Without "payload", the body is the object with "args" and "kwargs".
        body = body_fields.get("payload", body_fields)
        # Without a codec, nothing can be serialized. Only another part's result can be passed on.
        if codec is None and not isinstance(body, Placeholder):
            raise ValueError(f"{min(body_fields)}: needs the content type of JSON or msgpack")
        return body

    def data(self, value: object, inputs: dict[int, None], field: str) -> Any:
        """Returns a copy of `value` with a placeholder for each reference to a result.

        The indices of the referenced parts are added to `inputs`. Errors name `field`.
        """
        if isinstance(value, list):
            return [self.data(item, inputs, field) for item in value]
        if not isinstance(value, dict):
            return value
        key = _result_key(value)
        if key == RESULT_KEY:
            index = self._index(value[key], field)
            inputs[index] = None
            return Placeholder(index)
        if key:  # The key is escaped, so remove one `$`.
            value = {key[1:]: value[key]}
        return {key: self.data(item, inputs, field) for key, item in value.items()}

    def _index(self, reference: object, field: str) -> int:
        """Returns the index of an earlier part, given its step name or its index."""
        index = self._indices.get(reference) if isinstance(reference, str) else reference
        if type(index) is not int or not 0 <= index < len(self.parts):
            raise ValueError(
                f"{field}: {reference!r:.220} is not the step or index of an earlier part"
            )
        return index

    def _step(self, explicit: object, name: str) -> str:
        """Returns the explicit step name, or else generates a unique one from the task's name."""
        if explicit is not None:
            check_step(explicit, self._indices)
            return str(explicit)
        while True:
            self._counts[name] += 1
            step = name if self._counts[name] == 1 else f"{name} {self._counts[name]}"
            if not (step in self._explicit_steps or step in self._indices or step == OUTLINE_STEP):
                return step


def check_step(name: object, taken: Mapping[str, object]) -> None:
    """Raises ValueError unless a part may be given this name."""
    if not (isinstance(name, str) and is_name(name)):
        raise ValueError(f"step: must be 1 to {NAME_SIZE_MAX} printable characters")
    # The outline's name is reserved, and so are names like "(plan)/x".
    if name in taken or name.partition("/")[0] == OUTLINE_STEP:
        raise ValueError(f"step: the name {name!r} is used twice in one graph")


def _with_minutes(part: dict[str, Any]) -> dict[str, Any]:
    """Returns a stored part with m in place of the unit M, which earlier versions accepted."""
    return part | {
        field: value.lower()
        for field, value in part.items()
        if isinstance(value, str) and _ALIASES.get(field, field) in _WITH_UNITS
    }


def _option(field: Any, value: Any) -> tuple[str, Any]:
    """Converts one option from the plan's format to a keyword of `TaskSpec` and its value."""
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
