"""The built-in workflow that carries out a plan: each part is a child.

Every run looks at all parts, starts those that can start, and waits for as many ends as the next
part needs at least. So a stage takes one wake, however many parts it has.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import Enum
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from taskq.app.apps import app_of, find_task
from taskq.app.given_options import KEY_OPTIONS, GivenOptions
from taskq.app.workflow import Workflow
from taskq.client.submission import TaskSpec
from taskq.errors import InvalidRequest, TaskFailed
from taskq.functions.encryption import Key, seal_spec
from taskq.functions.function import PayloadError, is_raw, raw
from taskq.functions.hooks.carry import HEADER_PREFIX
from taskq.functions.rules import Rules
from taskq.limits import FRAME_SIZE_MAX, MIB
from taskq.messages import sealed
from taskq.messages.awaited import Awaited, AwaitedKind
from taskq.messages.steps import GRAPH_NAME, VALUE_SIZE_MAX, StepResult
from taskq.text.wait_notes import graph_note
from taskq.typed.codec import JSON, MSGPACK, Codec, codec_of
from taskq.typed.misfits import is_marked, unmarked
from taskq.typed.scalars import Base64
from taskq.typed.shape import Mismatch
from taskq.typed.signature import CallArguments, Types
from taskq.workflows.blocking import blocking_run, exchange, wait
from taskq.workflows.children import error_of, start
from taskq.workflows.plan import OUTLINE_KIND, OUTLINE_STEP, GraphPlan, Planned, filled, reading
from taskq.workflows.runs.history import OK
from taskq.workflows.runs.run import Run
from taskq.workflows.runs.values import Schema
from taskq.workflows.runs.waits import Waitable

if TYPE_CHECKING:
    from taskq.app.application import App

_BASE64 = Base64(bytes)
# Bytes of payloads that a run holds before it submits them. Many parts may take one large result.
_HELD_SIZE_MAX = 4 * MIB


def graph_workflow(app: App) -> Workflow[..., Any]:
    """The workflow as a task of an app, whose hooks see its runs."""
    settings = GivenOptions({"queue": app._queue})
    rules = Rules(types=Types(run_graph), encryption=app.encryption)
    return Workflow(app, GRAPH_NAME, run_graph, JSON, settings, rules)


@raw
def run_graph(payload: bytes) -> bytes:
    """Runs the parts of a plan. It takes bytes, so that a later run need not decode them again."""
    run = blocking_run("run_graph")
    codec = codec_of(sealed.clear_type(run.context.headers))
    if run.is_direct and not payload.startswith(b"{"):  # a direct call has no headers
        codec = MSGPACK
    try:
        plan = _read(payload, codec, run.context.queue)
    except ValueError as error:
        raise PayloadError(f"The graph is invalid: {error}") from None
    assert codec is not None, "a plan was read with it"
    progress = _Progress(run, plan)
    while stage := progress.advance():
        wait(run, stage)
    return progress.result(codec)


@lru_cache(maxsize=8)
def _read(payload: bytes, codec: Codec | None, queue: str) -> GraphPlan:
    parts = reading(payload, codec, queue)
    try:
        while True:
            next(parts)
    except StopIteration as stop:
        plan: GraphPlan = stop.value
        return plan


class _State(Enum):
    WAITING = "needs a part that has not ended"
    OPEN = "is a child that has not ended"
    COMPLETED = "has a result"
    FAILED = "has none and will get none, perhaps because of a part that it needs"


class _Stage(Waitable):
    """Waits until `count` of these children have ended. It also ends if fewer have."""

    __slots__ = ("_children", "_count")

    def __init__(self, children: Sequence[str], count: int) -> None:
        self.name = self.place = OUTLINE_STEP
        self._children, self._count = children, count

    def number(self, run: Run) -> int:
        steps = map(run.history.steps.get, self._children)
        return next((step.number for step in steps if step is not None and step.number), 0)

    def open_children(self, run: Run) -> int:
        return self._count

    def awaited(self) -> list[Awaited]:
        return [Awaited(AwaitedKind.CHILD, name) for name in self._children]

    def note(self, run: Run) -> str:
        return graph_note(self._children)


class _Progress:
    """What one run knows of the parts."""

    def __init__(self, run: Run, plan: GraphPlan) -> None:
        self._run, self._plan = run, plan
        self._started: set[str] = set()
        self._ready: dict[str, TaskSpec] = {}
        self._ready_size = 0
        # By step, why a part could not be submitted.
        self._problems: dict[str, str] = {}
        headers = run.context.headers
        self._carried = {key: one for key, one in headers.items() if key.startswith(HEADER_PREFIX)}
        if plan.parts and run.steps.use(OUTLINE_STEP, OUTLINE_KIND) is None:
            outline = plan.outline()
            value = outline if len(outline) <= VALUE_SIZE_MAX else None
            run.exchange.pending.add_result(StepResult(OUTLINE_STEP, OUTLINE_KIND, value))

    def advance(self) -> _Stage | None:
        """Starts the parts that can start. Returns what to wait for; None if nothing runs."""
        self._run.cancel.check(OUTLINE_STEP)
        steps, least = self._run.history.steps, len(self._plan.parts)
        states: list[_State] = []
        running: list[str] = []
        for part in self._plan.parts:
            stored = steps.get(part.step)
            if stored is not None and stored.number:
                state = _State.COMPLETED if stored.outcome == OK else _State.FAILED
            elif stored is not None or part.step in self._started:
                state = _State.OPEN
            elif _State.FAILED in (needed := [states[index] for index in part.needs]):
                state = _State.FAILED
            elif _State.WAITING in needed:
                state = _State.WAITING
            elif count := needed.count(_State.OPEN):
                state, least = _State.WAITING, min(least, count)
            else:
                state = self._prepare(part)
            states.append(state)
            if state is _State.OPEN:
                running.append(part.step)
        self._start_ready()
        return _Stage(running, min(least, len(running))) if running else None

    def _prepare(self, part: Planned) -> _State:
        try:
            spec = self._ready[part.step] = self._spec(part)
        except (TypeError, ValueError, InvalidRequest) as error:
            self._problems[part.step] = str(error)
            return _State.FAILED
        self._ready_size += len(spec.payload)
        if self._ready_size > _HELD_SIZE_MAX:
            self._start_ready()
            self._run.exchange.wants_flush = True
            exchange(self._run)
        return _State.OPEN

    def _start_ready(self) -> None:
        if self._ready:
            start(self._run, self._ready)
            self._started.update(self._ready)
            self._ready, self._ready_size = {}, 0

    def _filled(self, data: Any, value_of: Callable[[Planned], Any]) -> Any:
        """Raises ValueError as soon as the results in it could not be sent any more."""
        room = FRAME_SIZE_MAX

        def counted(index: int) -> Any:
            nonlocal room
            part = self._plan.parts[index]
            room -= len(self._run.history.steps[part.step].value or b"")
            if room < 0:
                raise ValueError(f"the results that it takes exceed {FRAME_SIZE_MAX:,} bytes")
            return value_of(part)

        return filled(data, counted)

    def _spec(self, part: Planned) -> TaskSpec:
        body = part.body
        if part.has_placeholders:
            body = self._filled(body, lambda other: self._argument(other, part.codec))
        payload = body
        if part.codec is not None and not isinstance(part.body, bytes):
            payload = _encoded(body, part.codec, "payload", is_plain=not part.has_placeholders)
        spec: TaskSpec = TaskSpec(name=part.name, queue=part.queue, payload=payload, **part.options)
        if self._carried:
            spec.headers = {**self._carried, **(spec.headers or {})}
        if part.keys is not None:
            self._add_keys(spec, part, body)
        if part.is_encrypted:
            seal_spec(spec, self._key())
        if part.has_placeholders:
            spec.command()  # it may be too large now
        return spec

    def _key(self) -> Key:
        run = self._run
        key = (
            run.codec.encryption.first if run.is_direct and run.codec.encryption else run.state.key
        )
        if key is None:
            raise ValueError("only an encrypted graph can have encrypted parts")
        return key

    def _add_keys(self, spec: TaskSpec, part: Planned, body: Any) -> None:
        task = find_task(app_of(self._run), part.name)
        if task is None:
            raise ValueError(
                f"its unique key, lane or tags depend on its arguments, and the worker of the "
                f"graph does not know {part.name}"
            )
        args, kwargs = task._arguments.received(*_call_in(body))
        defined = task.options(**(part.keys or {})).bare_spec(args, kwargs, spec.headers)
        for name in KEY_OPTIONS:
            setattr(spec, name, getattr(defined, name))

    def _data(self, part: Planned, codec: Codec | None) -> Any:
        """The result of a part, for a payload or result of this codec."""
        run = self._run
        form = Schema(None, encryption=run.codec.encryption if part.is_encrypted else None)
        value = run.steps.value(run.history.steps[part.step], form)
        if value is None:
            return None
        try:
            if part.codec is not None:
                return part.codec.decode_result(value)
        except (ValueError, RecursionError):
            pass  # a worker in another language may return any bytes
        return _BASE64.write(value) if codec is JSON else value

    def _argument(self, part: Planned, codec: Codec | None) -> Any:
        """The same as an argument. Codecs write bytes and the keys of dicts in different ways, so
        between two of them it is converted by the part's annotation."""
        data = self._data(part, codec)
        if part.codec is None or (part.codec is codec and not is_marked(data)):
            return data
        task = find_task(app_of(self._run), part.name)
        if task is None or is_raw(task.function):
            if is_marked(data):
                advice = f"correct that, and redrive from {part.step!r}"
                raise ValueError(f"the result of {part.name} does not fit its annotation; {advice}")
            return data
        shape = task.rules.types.shape(part.codec.key_types)
        try:
            data = unmarked(shape.result, data)
        except Mismatch as error:
            raise ValueError(f"the result of {part.name}{error}") from None
        value = shape.read_result(data)
        try:
            return task.rules.types.shape(codec.key_types).result.write(value) if codec else value
        except Mismatch:
            return data

    def result(self, codec: Codec) -> bytes:
        """The result of the graph, once nothing runs. Raises an error if a part has failed."""
        run, parts = self._run, self._plan.parts
        stored = (run.history.steps.get(part.step) for part in parts)
        failed = {step.name: error for step in stored if step and (error := error_of(step))}
        if failed:
            name, error = next(iter(failed.items()))
            more = f" and {len(failed) - 1:,} more have" if len(failed) > 1 else " has"
            text = f"the part {name!r}{more} failed: {error.message}"
            raise run.final(TaskFailed(error.task_id, text), list(failed))
        for name, problem in self._problems.items():
            raise PayloadError(f"The part {name!r} cannot be submitted: {problem}")
        try:
            result = self._filled(self._plan.result, lambda part: self._data(part, codec))
            return _encoded(result, codec, "its result")
        except ValueError as error:
            raise PayloadError(f"The graph cannot end: {error}") from None


def _call_in(body: Any) -> CallArguments:
    """The arguments in a payload. That of a raw task is its only argument."""
    if isinstance(body, dict):
        return body.get("args", []), body.get("kwargs", {})
    return [body], {}


def _encoded(data: Any, codec: Codec, title: str, *, is_plain: bool = False) -> bytes:
    if not is_plain and (flaw := codec.flaw(data, title)):
        raise ValueError(flaw)
    return codec.encode(data)
