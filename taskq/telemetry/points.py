"""Provides the instrumentation points that the client and the worker call.

Functions such as `sending` and `running` return an observer, which is a context manager that wraps
an operation. Calling the observer records the operation's result, and returns that result:

    with running(run) as observe:
        return observe(call_the_task())

Until the program configures a tracer provider, nothing is recorded, and each point costs about one
lookup in `sys.modules`.
"""

import sys
from collections.abc import Iterable, Mapping, Sequence
from types import ModuleType
from typing import Any

from taskq.results import ClaimedTask
from taskq.telemetry.observer import (
    Guarded,
    GuardedSend,
    ObservedRun,
    Observer,
    RunOutcome,
    SendObserver,
    harmless,
)

_UNOBSERVED = Observer()
_MISSING = object()


def is_configured() -> bool:
    """Returns whether the program has configured an OpenTelemetry tracer provider."""
    trace = sys.modules.get("opentelemetry.trace")
    if trace is None:
        return False
    # Reading this private variable is ten times as fast as calling `get_tracer_provider`, which
    # checks the environment each time.
    provider = getattr(trace, "_TRACER_PROVIDER", _MISSING)
    if provider is _MISSING:
        return _has_provider(trace)
    return provider is not None


def _has_provider(trace: ModuleType) -> bool:
    """Checks for a provider through the public API, in case `_TRACER_PROVIDER` does not exist."""
    # The function may be missing while another thread is still importing the module.
    get_provider = getattr(trace, "get_tracer_provider", None)
    return get_provider is not None and not isinstance(get_provider(), trace.ProxyTracerProvider)


def _recording() -> Any:
    """Returns the `recording` module. It is imported lazily, because it needs OpenTelemetry."""
    from taskq.telemetry import recording

    return recording


def sending(commands: list[Any], client_id: str, *, of_children: bool = False) -> SendObserver:
    """Returns an observer for submitting tasks.

    `commands` has a submit command for each task, or an error if the task cannot be sent.
    `of_children` is true if a workflow submits the tasks.

    The caller must send the observer's `commands`, whose headers include the trace context.
    """
    if not is_configured():
        return SendObserver(commands)

    return GuardedSend(
        commands, lambda: _recording().RecordedSend(commands, client_id, of_children)
    )


def traced[Value](command: Value) -> Value:
    """Adds the current span's context to the headers of a submit that will be sent later."""
    if is_configured():
        with harmless():
            command = _recording().in_current_span(command)
    return command


def receiving(queues: Sequence[str], client_id: str) -> Observer:
    """Returns an observer for claiming tasks. Call it with the list of claimed tasks."""
    if not is_configured():
        return _UNOBSERVED

    return Guarded(lambda: _recording().RecordedReceipt(queues, client_id))


def running(run: ObservedRun | None, is_workflow: bool = False) -> Observer:
    """Returns an observer for running a task's function. Call it with the `RunOutcome`.

    `run` is None if the function runs outside a worker. Nothing is recorded in that case.
    """
    if run is None or not is_configured():
        return _UNOBSERVED

    return Guarded(lambda: _recording().RecordedRun(run, is_workflow))


def stepping(task: ObservedRun, name: str) -> Observer:
    """Returns an observer for running a workflow step. Replaying a stored step is not observed."""
    if not is_configured():
        return _UNOBSERVED

    return Guarded(lambda: _recording().RecordedStep(task, name))


def waited(task: ObservedRun, note: str, began_ms: int, ended_ms: int) -> None:
    """Records the period for which a workflow was suspended, once it has resumed.

    `note` describes what the workflow waited for. The times come from the cluster's clock.
    """
    if is_configured():
        with harmless():
            _recording().record_wait(task, note, began_ms, ended_ms)


def run_ended(task: ClaimedTask, ended: RunOutcome, secs: float) -> None:
    """Records the duration of a run. It is always called in the worker's main process."""
    if is_configured():
        with harmless():
            _recording().measure_run(task, ended, secs)


def process_died(task: ClaimedTask, reason: str, secs: float) -> None:
    """Records a failed span for a task whose worker subprocess died while running it."""
    if is_configured():
        with harmless():
            _recording().record_dead_run(task, reason, secs)


def flush() -> None:
    """Exports pending telemetry. Call this before an exit that skips Python's exit handlers."""
    if is_configured():
        with harmless():
            _recording().flush()


def outbox_counted(database: str, counts: Mapping[str, tuple[int, float]] | None) -> None:
    """Records the state of an outbox, a database table of submits that are waiting to be sent.

    `counts` maps each row state to the number of rows and the age of the oldest, in seconds. It is
    None if the table cannot be read.
    """
    if is_configured():
        with harmless():
            _recording().instruments.measure_outbox(database, counts)


def settling(tasks: Iterable[ClaimedTask], client_id: str) -> Observer:
    """Returns an observer for reporting task outcomes. Call it with the cluster's replies."""
    if not is_configured():
        return _UNOBSERVED

    return Guarded(lambda: _recording().RecordedSettlement(list(tasks), client_id))
