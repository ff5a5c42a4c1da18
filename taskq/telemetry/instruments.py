"""The metrics, after OpenTelemetry's conventions for messaging. Without a meter provider they
record nothing."""

from __future__ import annotations

from collections.abc import Mapping

from opentelemetry import metrics

from taskq.telemetry import attributes
from taskq.telemetry.spans import SCOPE

# Seconds, as the conventions have them.
_BOUNDS = (0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1.0, 2.5, 5.0, 7.5, 10.0)

_meter = metrics.get_meter(*SCOPE)
_operations = _meter.create_histogram(
    "messaging.client.operation.duration",
    "s",
    "Duration of submits, claims and outcome reports.",
    explicit_bucket_boundaries_advisory=_BOUNDS,
)
_runs = _meter.create_histogram(
    "messaging.process.duration",
    "s",
    "Duration of runs.",
    explicit_bucket_boundaries_advisory=_BOUNDS,
)
_sent = _meter.create_counter(
    "messaging.client.sent.messages", "{message}", "Tasks that were submitted."
)
_consumed = _meter.create_counter(
    "messaging.client.consumed.messages", "{message}", "Tasks that were claimed."
)
_outbox_up = _meter.create_gauge("taskq.outbox.up", "", "1 if the relay can read its table.")
_outbox_rows = _meter.create_gauge("taskq.outbox.rows", "{row}", "Rows in the table.")
_outbox_oldest = _meter.create_gauge("taskq.outbox.oldest", "s", "Age of the first row.")


def _of(name: str, queue: str | None, error_type: str | None) -> dict[str, str]:
    found = attributes.operation(name, queue)
    if error_type is not None:
        found[attributes.ERROR_TYPE] = error_type
    return found


def measure(name: str, queue: str | None, secs: float, error_type: str | None = None) -> None:
    """An operation has ended after so many seconds."""
    _operations.record(secs, _of(name, queue, error_type))


def measure_run(queue: str, secs: float, error_type: str | None) -> None:
    """A run has ended after so many seconds."""
    _runs.record(secs, _of("process", queue, error_type))


def count_sent(queue: str, count: int, error_type: str | None = None) -> None:
    """So many tasks were submitted to a queue, or refused."""
    _sent.add(count, _of("send", queue, error_type))


def measure_outbox(database: str, counts: Mapping[str, tuple[int, float]] | None) -> None:
    """For each state of an outbox's rows, how many there are and the age of the first."""
    _outbox_up.set(int(counts is not None), {"database": database})
    for state, (count, secs) in (counts or {}).items():
        _outbox_rows.set(count, {"database": database, "state": state})
        _outbox_oldest.set(secs, {"database": database, "state": state})


def count_consumed(queue: str, count: int) -> None:
    """So many tasks of a queue were claimed."""
    _consumed.add(count, _of("receive", queue, None))
