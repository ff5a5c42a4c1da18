"""The points at which the client and the worker tell what they do.

    with sending([command], client_id) as sent: await send(sent.commands[0])
    with running(run) as told: return told(outcome)

Each costs one look at `sys.modules` until a program configures a tracer provider.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping, Sequence
from types import ModuleType
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from taskq.client.current_run import WaitingRun
    from taskq.functions.context import TaskContext
    from taskq.functions.function import Ended
    from taskq.results import ClaimedTask

Value = TypeVar("Value")


class Told:
    """An operation under way that nobody observes. Called with its outcome, it returns that."""

    __slots__ = ()

    def __enter__(self) -> Told:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        """The operation has ended, with an error or without."""

    def __call__(self, value: Value) -> Value:
        """Takes the outcome."""
        return value


class Sent(Told):
    """A submit that nobody observes. `commands` are what is to be sent."""

    __slots__ = ("commands",)

    def __init__(self, commands: list[Any]) -> None:
        self.commands = commands

    def __enter__(self) -> Sent:
        return self


_UNOBSERVED = Told()


def is_configured() -> bool:
    """Whether the program has configured a tracer provider."""
    trace = sys.modules.get("opentelemetry.trace")
    if trace is None:
        return False
    # The public function looks at the environment each time, which takes ten times as long.
    provider = getattr(trace, "_TRACER_PROVIDER", trace)
    return provider is not None and (provider is not trace or _has_provider(trace))


def _has_provider(trace: ModuleType) -> bool:
    """The same by public names, for a version of the library without that variable."""
    # Missing, too, while another thread still imports the module.
    get = getattr(trace, "get_tracer_provider", None)
    return get is not None and not isinstance(get(), trace.ProxyTracerProvider)


def sending(commands: list[Any], client_id: str, *, of_children: bool = False) -> Sent:
    """Tasks are submitted: a `SubmitTask` for each, or the error that keeps it out. Send `commands`
    of what this returns: their headers have the context. `of_children`: a workflow makes them."""
    if not is_configured():
        return Sent(commands)
    from taskq.telemetry.guard import GuardedSend
    from taskq.telemetry.sends import RecordedSend

    return GuardedSend(commands, lambda: RecordedSend(commands, client_id, of_children))


def traced(command: Value) -> Value:
    """A submit that is sent later: its headers get the context of the caller's span now."""
    if is_configured():
        from opentelemetry import trace

        from taskq.telemetry.guard import harmless
        from taskq.telemetry.spans import headers_of
        from taskq.telemetry.trace_context import carrying

        with harmless():
            command = carrying(command, headers_of(trace.get_current_span()))
    return command


def receiving(queues: Sequence[str], client_id: str) -> Told:
    """Tasks are claimed. The outcome is the list of them."""
    if not is_configured():
        return _UNOBSERVED
    from taskq.telemetry.guard import Guarded
    from taskq.telemetry.receipts import RecordedReceipt

    return Guarded(lambda: RecordedReceipt(queues, client_id))


def running(run: WaitingRun | None, is_workflow: bool = False) -> Told:
    """The function of a task is called, None outside of a worker. The outcome is an `Ended`."""
    if run is None or not is_configured():
        return _UNOBSERVED
    from taskq.telemetry.guard import Guarded
    from taskq.telemetry.runs import RecordedRun

    return Guarded(lambda: RecordedRun(run, is_workflow))


def stepping(task: TaskContext, name: str) -> Told:
    """The function of a step is called. A step that has its result already does not come here."""
    if not is_configured():
        return _UNOBSERVED
    from taskq.telemetry.guard import Guarded
    from taskq.telemetry.steps import RecordedStep

    return Guarded(lambda: RecordedStep(task, name))


def waited(task: TaskContext, note: str, began_ms: int, ended_ms: int) -> None:
    """A workflow runs again after it was suspended for `note`. The times are the cluster's."""
    if is_configured():
        from taskq.telemetry.guard import harmless
        from taskq.telemetry.steps import record_wait

        with harmless():
            record_wait(task, note, began_ms, ended_ms)


def run_ended(task: ClaimedTask, ended: Ended, secs: float) -> None:
    """The worker has the outcome of a run, from whichever process."""
    if is_configured():
        from taskq.telemetry.guard import harmless
        from taskq.telemetry.runs import measure_run

        with harmless():
            measure_run(task, ended, secs)


def process_died(task: ClaimedTask, reason: str, secs: float) -> None:
    """A pool process died while it ran a task, and can no longer tell of it."""
    if is_configured():
        from taskq.telemetry.guard import harmless
        from taskq.telemetry.runs import record_dead_run

        with harmless():
            record_dead_run(task, reason, secs)


def outbox_counted(database: str, counts: Mapping[str, tuple[int, float]] | None) -> None:
    """A relay has counted its rows: for each state how many, and the age of the first. None if it
    cannot read its table."""
    if is_configured():
        from taskq.telemetry.guard import harmless
        from taskq.telemetry.instruments import measure_outbox

        with harmless():
            measure_outbox(database, counts)


def settling(tasks: Iterable[ClaimedTask], client_id: str) -> Told:
    """The outcomes of these tasks are reported. The outcome of that is the list of answers."""
    if not is_configured():
        return _UNOBSERVED
    from taskq.telemetry.guard import Guarded
    from taskq.telemetry.settlements import RecordedSettlement

    return Guarded(lambda: RecordedSettlement(list(tasks), client_id))
