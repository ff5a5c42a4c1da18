"""The built-in workflow that executes a graph of tasks.

Its payload is a *plan*, which lists the graph's tasks (its *parts*) and their dependencies. The
workflow submits each part as a child task. The cluster records each child as a named step, and
gives the step a nonzero `number` when the child ends.

One more step, named `OUTLINE_STEP`, stores the graph's structure for display. The workflow engine
requires a step name for each wait and cancellation check, so this name is passed there, too.

Each time the workflow runs, it starts all parts whose dependencies have completed. It then
calculates how many children must end before another part can start, and suspends until that many
have ended. So the workflow resumes once for a group of parallel parts, and not once for each part.
"""

from collections.abc import Callable, Sequence
from enum import Enum
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from taskq.app.apps import app_of, find_task
from taskq.app.given_options import KEY_OPTIONS, GivenOptions
from taskq.app.workflow import Workflow
from taskq.client.submission import TaskSpec, set_passed
from taskq.errors import InvalidRequest, TaskFailed
from taskq.functions.encryption import Key, seal_spec
from taskq.functions.function import PayloadError, is_raw, raw
from taskq.functions.hooks.carry import HEADER_PREFIX
from taskq.functions.rules import Rules
from taskq.limits import FRAME_SIZE_MAX, HIDE_ARGS_HEADER, MARK_HEADER, MIB
from taskq.messages import sealed
from taskq.messages.awaited import Awaited, AwaitedKind
from taskq.messages.steps import GRAPH_NAME, VALUE_SIZE_MAX, StepResult
from taskq.text.error_text import parts_failed_text
from taskq.text.wait_notes import graph_note
from taskq.typed.codec import JSON, MSGPACK, Codec, codec_of
from taskq.typed.misfits import MARK, NEEDS_ANNOTATION, SILENT_FLAGS, is_marked, unmarked
from taskq.typed.scalars import Base64
from taskq.typed.shape import Mismatch, Shape, old_conversions, whole
from taskq.typed.signature import CallArguments, Types
from taskq.typed.unannotated import Unannotated
from taskq.workflows.blocking import blocking_run, exchange, wait
from taskq.workflows.children import error_of, start
from taskq.workflows.plan import OUTLINE_KIND, OUTLINE_STEP, GraphPlan, Planned, filled, reading
from taskq.workflows.runs.records.history import OK
from taskq.workflows.runs.records.values import Schema
from taskq.workflows.runs.run import Run
from taskq.workflows.runs.waiting.waits import Waitable

if TYPE_CHECKING:
    from taskq.app.application import App

_BASE64 = Base64(bytes)
# Parts that can start are collected in a batch, which is sent early if its payloads exceed this
# many bytes. The limit bounds memory use when many parts take the same large result.
_HELD_SIZE_MAX = 4 * MIB


def graph_workflow(app: App) -> Workflow[..., Any]:
    """Returns `run_graph` as a workflow of `app`, so that the app's hooks apply to it."""
    settings = GivenOptions({"queue": app._queue})
    rules = Rules(types=Types(run_graph), encryption=app.encryption)
    return Workflow(app, GRAPH_NAME, run_graph, JSON, settings, rules)


@raw
def run_graph(payload: bytes) -> bytes:
    """Runs the parts of a plan, and returns the graph's encoded result.

    The function takes raw bytes so that it can cache the decoded plan between runs.
    """
    run = blocking_run("run_graph")
    codec = codec_of(sealed.clear_type(run.context.headers))
    # A workflow that is called directly, without a cluster, has no header that names its codec.
    # A JSON plan always begins with "{", so any other plan is msgpack.
    if run.is_direct and not payload.startswith(b"{"):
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
    """Parses a plan, by running the generator `reading` until it returns."""
    parser = reading(payload, codec, queue)
    try:
        while True:
            next(parser)
    except StopIteration as stop:
        plan: GraphPlan = stop.value
        return plan


class _State(Enum):
    """The state of one part."""

    WAITING = "depends on a part that has not ended"
    RUNNING = "was submitted and has not ended"
    COMPLETED = "has a result"
    FAILED = "has failed, or depends on a part that has failed"


class _Stage(Waitable):
    """A wait for running parts.

    While the workflow is still on its worker, the wait ends as soon as one of the `children` ends.
    Once the workflow is suspended, the cluster resumes it only when `count` of them have ended.
    """

    __slots__ = ("_children", "_count")

    def __init__(self, children: Sequence[str], count: int) -> None:
        self.name = OUTLINE_STEP
        self.place = OUTLINE_STEP  # Identifies the wait within its run.
        self._children = children
        self._count = count

    def number(self, run: Run) -> int:
        """Returns the step number of a child that has ended, or 0 if none has."""
        for name in self._children:
            step = run.history.steps.get(name)
            if step is not None and step.number:
                return step.number
        return 0

    def open_children(self, run: Run) -> int:
        """Returns how many children must end before the suspended workflow resumes."""
        return self._count

    def awaited(self) -> list[Awaited]:
        return [Awaited(AwaitedKind.CHILD, name) for name in self._children]

    def note(self, run: Run) -> str:
        """Describes the wait for the workflow's status."""
        return graph_note(self._children)


class _Progress:
    """Tracks and starts the parts of a plan during one run of the workflow."""

    def __init__(self, run: Run, plan: GraphPlan) -> None:
        self._run = run
        self._plan = plan
        # The step names of the parts that this run has submitted.
        self._started: set[str] = set()
        # The parts that are prepared but not yet submitted, and the total size of their payloads.
        self._ready: dict[str, TaskSpec] = {}
        self._ready_size = 0
        # The error message for each part that could not be submitted, by step name.
        self._problems: dict[str, str] = {}
        self._headers = run.context.headers
        # A hidden graph hides its parts, unless it is hidden only because some of them are.
        self._hides_parts = HIDE_ARGS_HEADER in self._headers and not any(
            HIDE_ARGS_HEADER in part.options.get("headers", {}) for part in plan.parts
        )
        # The headers that hold the submitter's context variables. Every part inherits them.
        self._carried = {
            key: value
            for key, value in run.context.headers.items()
            if key.startswith(HEADER_PREFIX)
        }
        # The first run stores the outline, which describes the graph's structure for display.
        if plan.parts and run.steps.use(OUTLINE_STEP, OUTLINE_KIND) is None:
            outline = plan.outline()
            value = outline if len(outline) <= VALUE_SIZE_MAX else None
            run.exchange.pending.add_result(StepResult(OUTLINE_STEP, OUTLINE_KIND, value))

    def advance(self) -> _Stage | None:
        """Starts all parts that can start. Returns the next wait, or None if no part is running."""
        self._run.cancel.check(OUTLINE_STEP)  # Raises if the graph was cancelled.
        steps = self._run.history.steps
        # The smallest number of children that must end before another part can start. It begins as
        # an upper bound, which the loop lowers.
        ends_needed = len(self._plan.parts)
        states: list[_State] = []
        running: list[str] = []
        for part in self._plan.parts:
            stored = steps.get(part.step)
            if stored is not None and stored.number:
                state = _State.COMPLETED if stored.outcome == OK else _State.FAILED
            elif stored is not None or part.step in self._started:
                state = _State.RUNNING
            else:
                # Dependencies come earlier in the plan, so their states are known already.
                dependency_states = [states[index] for index in part.needs]
                if _State.FAILED in dependency_states:
                    state = _State.FAILED
                elif _State.WAITING in dependency_states:
                    state = _State.WAITING
                elif _State.RUNNING in dependency_states:
                    # All remaining dependencies are running, so this part may be the next to start.
                    state = _State.WAITING
                    ends_needed = min(ends_needed, dependency_states.count(_State.RUNNING))
                else:
                    state = self._prepare(part)
            states.append(state)
            if state is _State.RUNNING:
                running.append(part.step)
        self._start_ready()
        if not running:
            return None
        return _Stage(running, min(ends_needed, len(running)))

    def _prepare(self, part: Planned) -> _State:
        """Adds a part to the next batch of submits, and returns the part's new state."""
        try:
            spec = self._spec(part)
        except (TypeError, ValueError, InvalidRequest) as error:
            self._problems[part.step] = str(error)
            return _State.FAILED
        self._ready[part.step] = spec
        self._ready_size += len(spec.payload)
        if self._ready_size > _HELD_SIZE_MAX:
            self._start_ready()
            # Send the submits to the cluster now, instead of at the next wait.
            self._run.exchange.wants_flush = True
            exchange(self._run)
        return _State.RUNNING

    def _start_ready(self) -> None:
        if self._ready:
            start(self._run, self._ready)
            self._started.update(self._ready)
            self._ready = {}
            self._ready_size = 0

    def _with_results(self, data: object, value_of: Callable[[Planned], object]) -> Any:
        """Returns `data` with each placeholder for a part's result replaced by `value_of(part)`.

        Raises ValueError as soon as the results are too large to be sent in one request.
        """
        bytes_left = FRAME_SIZE_MAX

        def result_at(index: int) -> object:
            nonlocal bytes_left
            part = self._plan.parts[index]
            bytes_left -= len(self._run.history.steps[part.step].value or b"")
            if bytes_left < 0:
                raise ValueError(f"the results that it takes exceed {FRAME_SIZE_MAX:,} bytes")
            return value_of(part)

        return filled(data, result_at)

    def _spec(self, part: Planned) -> TaskSpec:
        """Builds the task to submit for a part whose dependencies have completed."""
        body = part.body
        if part.has_placeholders:
            receivers = self._unannotated_receivers(part)
            body = self._with_results(
                body,
                lambda other: self._result_as_argument(
                    other, part.codec, receivers.get(other.step)
                ),
            )
        payload = body
        # Encode the body, unless the task takes raw bytes or the plan holds it already encoded.
        if part.codec is not None and not isinstance(part.body, bytes):
            if part.has_placeholders:
                _check(body, part.codec, "payload")
            payload = part.codec.encode_payload(body)
        spec: TaskSpec = TaskSpec(name=part.name, queue=part.queue, payload=payload, **part.options)
        # A graph that Python code has built marks the parts that it submits by name. A graph that
        # was itself submitted by name, as over REST, has only such parts.
        if not any(MARK_HEADER in (headers or {}) for headers in (spec.headers, self._headers)):
            set_passed(spec, None)
        if self._hides_parts:
            spec.headers = {**(spec.headers or {}), HIDE_ARGS_HEADER: "yes"}
        if self._carried:
            spec.headers = {**self._carried, **(spec.headers or {})}
        if part.keys is not None:
            self._add_keys(spec, part, body)
        if part.is_encrypted:
            seal_spec(spec, self._key())
        if part.has_placeholders:
            spec.command()  # Validate again, because the results may have made the task too large.
        return spec

    def _unannotated_receivers(self, part: Planned) -> dict[str, Shape]:
        """Finds the results that a part takes in parameters without an annotation.

        Returns the shape of such a parameter, by the step name of the part that has the result.
        """
        receivers: dict[str, Shape] = {}
        task = find_task(app_of(self._run), part.name)
        if task is None or part.codec is None or old_conversions.get():
            return receivers

        def record(_name: str, shape: Shape, data: object) -> None:
            receiver = shape.member() or shape
            if isinstance(receiver, Unannotated):
                filled(
                    data, lambda index: receivers.setdefault(self._plan.parts[index].step, receiver)
                )

        if isinstance(part.body, dict):
            task.rules.types.shape(part.codec.key_types).each(record, *_call_in(part.body))
        return receivers

    def _key(self) -> Key:
        """Returns the key with which to encrypt parts."""
        run = self._run
        key: Key | None
        if run.is_direct and run.codec.encryption:
            # A direct call has no encrypted task whose key it could reuse, so take the app's key.
            key = run.codec.encryption.first
        else:
            key = run.state.key
        if key is None:
            raise ValueError("only an encrypted graph can have encrypted parts")
        return key

    def _add_keys(self, spec: TaskSpec, part: Planned, body: object) -> None:
        """Computes a part's unique key, lane and tags, now that its arguments are known."""
        task = find_task(app_of(self._run), part.name)
        if task is None:
            raise ValueError(
                f"its unique key, lane or tags depend on its arguments, and the worker of the "
                f"graph does not know {part.name}"
            )
        args, kwargs = task._arguments.received(*_call_in(body))
        submission = task.options(**(part.keys or {}))
        spec_with_keys = submission.bare_spec(args, kwargs, spec.headers)
        for name in KEY_OPTIONS:
            setattr(spec, name, getattr(spec_with_keys, name))

    def _result_data(self, part: Planned, codec: Codec | None) -> Any:
        """Returns the decoded result of a part, which the caller will encode with `codec`."""
        run = self._run
        encryption = run.codec.encryption if part.is_encrypted else None
        value = run.steps.value(run.history.steps[part.step], Schema(None, encryption=encryption))
        if value is None:
            return None
        try:
            if part.codec is not None:
                return part.codec.decode_result(value)
        except ValueError, RecursionError:
            pass  # a worker in another language may return any bytes
        # The result is raw bytes, which JSON can hold only as Base64.
        return _BASE64.write(value) if codec is JSON else value

    def _result_as_argument(
        self, part: Planned, codec: Codec | None, receiver: Shape | None
    ) -> object:
        """Returns the result of a part as an argument for another part, which uses `codec`.

        Codecs represent bytes and dict keys differently. If the two parts use different codecs, the
        result is therefore converted through its return annotation. So is a result for a parameter
        without an annotation, whose shape is `receiver`.

        A result is *marked* if it did not match its annotation when it was stored. Such a result is
        checked again, and raises ValueError if it still does not match.
        """
        data = self._result_data(part, codec)
        if part.codec is None:
            return data  # A raw result has no annotation.
        if part.codec is codec and receiver is None and not is_marked(data):
            return data  # There is nothing to convert or to check.
        task = find_task(app_of(self._run), part.name)
        if task is None or is_raw(task.function):
            # There is no return annotation with which to check or convert the result.
            if is_marked(data) and old_conversions.get() and data[2] in SILENT_FLAGS:
                return data[1]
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
        if not codec:  # The receiving part takes raw bytes.
            return value
        if receiver is not None and shape.result.converts:
            return _without_annotation(value, receiver, codec, part.name)
        try:
            return task.rules.types.shape(codec.key_types).result.write(value)
        except Mismatch:
            return data  # The value cannot be converted, so pass it on as it was stored.

    def result(self, codec: Codec) -> bytes:
        """Returns the graph's encoded result. Call it when no part is running any more.

        Raises TaskFailed if a part has failed. Raises PayloadError if a part could not be
        submitted, or if the result cannot be encoded.
        """
        run = self._run
        failed = {}
        for part in self._plan.parts:
            step = run.history.steps.get(part.step)
            if step is None:
                continue
            error = error_of(step)
            if error:
                failed[step.name] = error
        if failed:
            name, error = next(iter(failed.items()))
            text = parts_failed_text(name, len(failed) - 1, error.message)
            # `final` marks the error as permanent, so that the workflow is not retried.
            raise run.final(TaskFailed(error.task_id, text), list(failed))
        if self._problems:
            name, problem = next(iter(self._problems.items()))
            raise PayloadError(f"The part {name!r} cannot be submitted: {problem}")
        try:
            result = self._with_results(
                self._plan.result, lambda part: self._part_of_result(part, codec)
            )
            _check(result, codec, "its result")
            return codec.encode_result(result)
        except ValueError as error:
            raise PayloadError(f"The graph cannot end: {error}") from None

    def _part_of_result(self, part: Planned, codec: Codec) -> Any:
        """Returns a part's result for the graph's own, marked if its notes would be lost."""
        data = self._result_data(part, codec)
        loses_notes = codec is not part.codec and codec.result_flaw(data, "")
        return [MARK, data, NEEDS_ANNOTATION] if loses_notes else data


def _without_annotation(value: object, receiver: Shape, codec: Codec, name: str) -> Any:
    """Converts the result of the task `name` for a parameter without an annotation."""
    title = f"the result of {name}"
    try:
        data = whole(title, receiver.write, value)
    except Mismatch as error:
        raise ValueError(f"{error}; annotate the parameter that takes it, and redrive") from None
    if flaw := codec.flaw(data, title):
        raise ValueError(f"{flaw}; annotate the parameter that takes it, and redrive")
    return data


def _call_in(body: object) -> CallArguments:
    """Returns the `args` and `kwargs` in a decoded payload. Raw bytes are a single argument."""
    if isinstance(body, dict):
        return body.get("args", []), body.get("kwargs", {})
    return [body], {}


def _check(data: object, codec: Codec, title: str) -> None:
    """Raises ValueError if the codec cannot encode the data."""
    if flaw := codec.flaw(data, title):
        raise ValueError(flaw)
