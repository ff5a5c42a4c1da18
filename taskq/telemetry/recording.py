"""Records the OpenTelemetry spans and metrics for taskq's operations.

Each `Recorded...` class is an observer: a context manager that wraps one operation, and is called
with the operation's result. The spans use OpenTelemetry's names for messaging operations:

- "send": a client submits tasks.
- "receive": a worker claims tasks.
- "process": a worker runs a task's function.
- "settle": a worker reports the outcomes of tasks.

`points.py` imports this module only after the program has configured a tracer provider.
"""

import asyncio
import os
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import Token
from typing import Any, NamedTuple, cast

from opentelemetry import context as contexts
from opentelemetry import metrics, trace
from opentelemetry.context import Context
from opentelemetry.trace import Link, Span, SpanKind
from opentelemetry.util.types import AttributeValue

from taskq.errors import TaskqError
from taskq.messages.steps import RESUMED_HEADER
from taskq.results import ClaimedTask, TaskState
from taskq.telemetry import attributes, instruments, spans
from taskq.telemetry.observer import ObservedRun, Observer, RunOutcome, SendObserver
from taskq.telemetry.trace_context import IN_TRACE, Outgoing, carrying, with_context, within_context

# The `error.type` of a run whose process died.
PROCESS_DIED = "process_died"
_NS_PER_MS = 1_000_000


def in_current_span(command: Any) -> Any:
    """Returns a submit command with the current span's context added to its headers."""
    return carrying(command, spans.headers_of(trace.get_current_span()))


def flush() -> None:
    """Exports the spans and measurements that the providers still hold."""
    for provider in (trace.get_tracer_provider(), metrics.get_meter_provider()):
        if hasattr(provider, "force_flush"):  # Only the SDK's providers have this method.
            provider.force_flush()


class RecordedSend(SendObserver):
    """Records one "send" span for a call that submits any number of tasks.

    The span's context is added to the headers of each task. If a task already has a trace context,
    the span links to that context instead. For a batch, call the observer with a task id or an
    error for each command.
    """

    __slots__ = ("_answers", "_began", "_client_id", "_of_children", "_queue", "_span")

    def __init__(self, commands: list[Any], client_id: str, of_children: bool = False) -> None:
        super().__init__(commands)
        self._client_id = client_id
        self._of_children = of_children
        self._answers: Sequence[object] = ()
        tasks = self._tasks()
        self._queue = attributes.only(task.queue for task in tasks)

    def _tasks(self) -> list[Outgoing]:
        # `commands` also contains errors, in place of the tasks that cannot be sent.
        return [command for command in self.commands if isinstance(command, Outgoing)]

    def __enter__(self) -> RecordedSend:
        tasks = self._tasks()
        self._began = time.perf_counter()
        self._span = self._begin(tasks)
        trace_headers = spans.headers_of(self._span)
        # With `within_context`, the runs of a workflow's children become part of the workflow's
        # trace. With `with_context`, each run starts its own trace, with a link to this span.
        add_context = within_context if self._of_children else with_context
        traced_commands = []
        for command in self.commands:
            if isinstance(command, Outgoing):
                command = command._replace(headers=add_context(command.headers, trace_headers))
            traced_commands.append(command)
        self.commands = traced_commands
        return self

    def _begin(self, tasks: list[Outgoing]) -> Span:
        span_attributes: dict[str, AttributeValue] = {
            attributes.CLIENT_ID: attributes.cut(self._client_id)
        }
        if len(self.commands) == 1 and tasks:  # `tasks` is empty if the only command is an error.
            span_attributes |= _task_attributes(tasks[0])
        else:
            span_attributes[attributes.MESSAGE_COUNT] = len(self.commands)
        links: list[Link] = []
        for task in tasks:
            if task.headers and len(links) < spans.LINK_COUNT_MAX:
                links += spans.link_to(task.headers, _task_attributes(task))
        return spans.begin("send", self._queue, SpanKind.PRODUCER, span_attributes, links)

    def __call__[Value](self, value: Value) -> Value:
        self._answers = cast("Sequence[object]", value)
        return value

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        refused = [answer for answer in self._answers if isinstance(answer, TaskqError)]
        first_refusal = refused[0] if refused else None
        first_error = error or first_refusal
        error_type = None
        if first_error is not None:
            error_type = attributes.type_of(first_error)
            spans.fail(self._span, error_type, str(first_error))
        if refused:
            self._span.set_attribute(attributes.REFUSED_COUNT, len(refused))
        self._span.end()
        secs = time.perf_counter() - self._began
        instruments.measure("send", self._queue, secs, error_type)
        self._count(error)

    def _count(self, error: BaseException | None) -> None:
        """Counts the submitted tasks by queue and error type."""
        counts: Counter[tuple[str, str | None]] = Counter()
        # Without an answer for each command, all the commands share the outcome of the call.
        answers = self._answers or [error] * len(self.commands)
        for command, answer in zip(self.commands, answers, strict=True):
            if isinstance(command, Outgoing):
                error_type = (
                    attributes.type_of(answer) if isinstance(answer, BaseException) else None
                )
                counts[command.queue, error_type] += 1
        for (queue, error_type), count in counts.items():
            instruments.count_sent(queue, count, error_type)


def _task_attributes(task: Outgoing) -> dict[str, AttributeValue]:
    span_attributes: dict[str, AttributeValue] = {}
    if task.id is not None:
        span_attributes[attributes.MESSAGE_ID] = attributes.message_id(task.id)
    if task.name:
        span_attributes[attributes.TASK_NAME] = attributes.cut(task.name)
    return span_attributes


class RecordedReceipt(Observer):
    """Records a "receive" span for each queue from which a claim returned tasks.

    The span links to the submit of each task. A claim that returns no tasks has no span.
    """

    __slots__ = ("_began_ns", "_client_id", "_queues", "_tasks")

    def __init__(self, queues: Sequence[str], client_id: str) -> None:
        self._queues = queues
        self._client_id = attributes.cut(client_id)
        self._tasks: list[ClaimedTask] = []
        self._began_ns = time.time_ns()

    def __call__[Value](self, value: Value) -> Value:
        self._tasks = cast("list[ClaimedTask]", value)
        return value

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        secs = (time.time_ns() - self._began_ns) / 1e9
        if error is not None:
            if not isinstance(error, asyncio.CancelledError):
                self._fail(error, secs)
            return
        for queue, tasks in _by_queue(self._tasks, lambda task: task.queue):
            self._record(queue, tasks)
            instruments.measure("receive", queue, secs)
            instruments.count_consumed(queue, len(tasks))

    def _record(self, queue: str, tasks: list[ClaimedTask]) -> None:
        """Records the tasks of one queue, in several spans if they exceed the limit on links."""
        for start in range(0, len(tasks), spans.LINK_COUNT_MAX):
            chunk = tasks[start : start + spans.LINK_COUNT_MAX]
            links: list[Link] = []
            for task in chunk:
                message_id = attributes.message_id(task.task_id)
                links += spans.link_to(task.headers, {attributes.MESSAGE_ID: message_id})
            span_attributes: dict[str, AttributeValue] = {
                attributes.CLIENT_ID: self._client_id,
                attributes.MESSAGE_COUNT: len(chunk),
            }
            spans.begin(
                "receive",
                queue,
                SpanKind.CLIENT,
                span_attributes,
                links,
                parent=Context(),  # An empty context starts a new trace.
                start_ns=self._began_ns,
            ).end()

    def _fail(self, error: BaseException, secs: float) -> None:
        queue = attributes.only(self._queues)
        error_type = attributes.type_of(error)
        span = spans.begin(
            "receive",
            queue,
            SpanKind.CLIENT,
            {attributes.CLIENT_ID: self._client_id},
            parent=Context(),
            start_ns=self._began_ns,
        )
        spans.fail(span, error_type, str(error))
        span.end()
        instruments.measure("receive", queue, secs, error_type)


class _Settled(NamedTuple):
    """A task whose outcome was reported, with the reply: the task's new state, or an error."""

    task: ClaimedTask
    answer: TaskState | BaseException

    def link(self) -> list[Link]:
        span_attributes: dict[str, AttributeValue] = {
            attributes.MESSAGE_ID: attributes.message_id(self.task.task_id)
        }
        if isinstance(self.answer, BaseException):
            span_attributes[attributes.ERROR_TYPE] = attributes.type_of(self.answer)
        else:
            span_attributes[attributes.TASK_STATE] = self.answer.name.lower()
        return spans.link_to(self.task.headers, span_attributes)


class RecordedSettlement(Observer):
    """Records a "settle" span for each queue when a worker reports the outcomes of tasks.

    The span links to the submit of each task. Each link has the task's new state as an attribute.
    """

    __slots__ = ("_answers", "_began_ns", "_client_id", "_tasks")

    def __init__(self, tasks: Sequence[ClaimedTask], client_id: str) -> None:
        self._tasks = tasks
        self._client_id = attributes.cut(client_id)
        self._answers: Sequence[TaskState | TaskqError] = ()
        self._began_ns = time.time_ns()

    def __call__[Value](self, value: Value) -> Value:
        self._answers = cast("Sequence[TaskState | TaskqError]", value)
        return value

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        secs = (time.time_ns() - self._began_ns) / 1e9
        answers = self._answers if error is None else [error] * len(self._tasks)
        settled = [_Settled(*pair) for pair in zip(self._tasks, answers, strict=True)]
        for queue, reports in _by_queue(settled, lambda report: report.task.queue):
            errors = [
                report.answer for report in reports if isinstance(report.answer, BaseException)
            ]
            error_type = attributes.type_of(errors[0]) if errors else None
            instruments.measure("settle", queue, secs, error_type)
            for start in range(0, len(reports), spans.LINK_COUNT_MAX):
                self._record(queue, reports[start : start + spans.LINK_COUNT_MAX])

    def _record(self, queue: str, settled: list[_Settled]) -> None:
        links = [link for report in settled for link in report.link()]
        span_attributes: dict[str, AttributeValue] = {attributes.CLIENT_ID: self._client_id}
        if len(settled) == 1:
            span_attributes[attributes.MESSAGE_ID] = attributes.message_id(settled[0].task.task_id)
        else:
            span_attributes[attributes.MESSAGE_COUNT] = len(settled)
        span = spans.begin(
            "settle",
            queue,
            SpanKind.CLIENT,
            span_attributes,
            links,
            parent=Context(),
            start_ns=self._began_ns,
        )
        for report in settled:
            if isinstance(report.answer, BaseException):
                spans.fail(span, attributes.type_of(report.answer), str(report.answer))
                break
        span.end()


def _by_queue[Member](
    members: Iterable[Member], queue_of: Callable[[Member], str]
) -> Iterable[tuple[str, list[Member]]]:
    """Groups items by queue, preserving their order."""
    groups: dict[str, list[Member]] = {}
    for member in members:
        groups.setdefault(queue_of(member), []).append(member)
    return groups.items()


class RecordedRun(Observer):
    """Records the "process" span for one run of a task, and makes it the current span.

    The span normally starts a new trace, with a link to the submit. If it were a child of the
    submit, a retry on the next day would stretch the trace over a whole day. A workflow and its
    child tasks are the exception: all their runs share one trace.
    """

    __slots__ = ("_process", "_span", "_token")

    def __init__(self, task: ObservedRun, is_workflow: bool = False) -> None:
        self._process = os.getpid()  # lets `__exit__` detect a fork
        self._span = _begin_run(
            task.queue, task.id.bytes, task.name, task.attempt, task.headers, is_workflow
        )

    def __enter__(self) -> RecordedRun:
        context = trace.set_span_in_context(self._span)
        self._token: Token[Context] = contexts.attach(context)
        return self

    def __call__[Value](self, value: Value) -> Value:
        ended = cast("RunOutcome", value)
        if not ended.ok:
            error_type = attributes.type_in(ended.error)
            spans.fail_with(self._span, error_type, text=ended.error, details=ended.error)
        return value

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        contexts.detach(self._token)
        # The function may have forked. Only the original process ends the span.
        if os.getpid() == self._process:
            if error is not None:
                error_type = attributes.type_of(error)
                spans.fail_with(self._span, error_type, text=str(error), details=str(error))
            self._span.end()


def _begin_run(
    queue: str,
    task_id: bytes,
    name: str,
    attempt: int,
    headers: Mapping[str, str],
    is_workflow: bool,
    start_ns: int | None = None,
) -> Span:
    span_attributes: dict[str, AttributeValue] = {
        attributes.MESSAGE_ID: attributes.message_id(task_id),
        attributes.TASK_ATTEMPT: attempt,
    }
    if name:
        span_attributes[attributes.TASK_NAME] = attributes.cut(name)
    if is_workflow or IN_TRACE in headers:  # `IN_TRACE` marks a workflow's child.
        parent = spans.within_workflow(task_id, headers)
        links = []
    else:
        parent = Context()  # An empty context starts a new trace.
        links = spans.link_to(headers, {})
    return spans.begin(
        "process",
        queue,
        SpanKind.CONSUMER,
        span_attributes,
        links,
        parent=parent,
        start_ns=start_ns,
    )


def record_dead_run(task: ClaimedTask, reason: str, secs: float) -> None:
    """Records a failed span for a run whose process died after `secs` seconds."""
    start_ns = time.time_ns() - int(secs * 1e9)
    is_workflow = RESUMED_HEADER in task.headers  # This header marks a task with workflow steps.
    span = _begin_run(
        task.queue, task.task_id, task.name, task.attempt, task.headers, is_workflow, start_ns
    )
    spans.fail(span, PROCESS_DIED, reason)
    span.end()


def measure_run(task: ClaimedTask, ended: RunOutcome, secs: float) -> None:
    """Records the duration of a run."""
    error_type = None if ended.ok else attributes.type_in(ended.error)
    instruments.measure_run(task.queue, secs, error_type)


class RecordedStep(Observer):
    """Records the span for a workflow step, and makes it the current span."""

    __slots__ = ("_span", "_token")

    def __init__(self, task: ObservedRun, name: str) -> None:
        span_attributes = {**_run_attributes(task), attributes.STEP_NAME: attributes.cut(name)}
        self._span = spans.begin_inner(f"step {name}", span_attributes)

    def __enter__(self) -> RecordedStep:
        self._token: Token[Context] = contexts.attach(trace.set_span_in_context(self._span))
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        contexts.detach(self._token)
        if error is not None:
            details = "".join(traceback.format_exception(error))
            spans.fail_with(self._span, attributes.type_of(error), str(error), details)
        self._span.end()


def record_wait(task: ObservedRun, note: str, began_ms: int, ended_ms: int) -> None:
    """Records a span for the time that a workflow was suspended. `note` says what it waited for."""
    span_attributes = {**_run_attributes(task), attributes.WAITS_FOR: attributes.cut(note)}
    parent = spans.within_workflow(task.id.bytes, task.headers)
    span = spans.begin_inner(f"wait for {note}", span_attributes, parent, began_ms * _NS_PER_MS)
    span.end(max(began_ms, ended_ms) * _NS_PER_MS)


def _run_attributes(task: ObservedRun) -> dict[str, str]:
    return {
        attributes.SYSTEM: "taskq",
        attributes.MESSAGE_ID: str(task.id),
        attributes.TASK_NAME: attributes.cut(task.name),
    }
