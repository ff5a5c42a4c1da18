"""Defines and records taskq's OpenTelemetry metrics.

The metrics follow the semantic conventions for messaging. Nothing is recorded unless the program
has configured a meter provider.
"""

from collections.abc import Mapping

from opentelemetry import metrics

from taskq.telemetry import attributes
from taskq.telemetry.spans import SCOPE

# The histogram bucket boundaries that the conventions recommend, in seconds.
_BOUNDS = (0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1.0, 2.5, 5.0, 7.5, 10.0)

_meter = metrics.get_meter(*SCOPE)  # `SCOPE` is taskq's name and version.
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
# An outbox is a database table of pending submits. The relay sends them to the cluster.
_outbox_up = _meter.create_gauge("taskq.outbox.up", "", "1 if the relay can read its table.")
_outbox_rows = _meter.create_gauge("taskq.outbox.rows", "{row}", "Rows in the table.")
_outbox_oldest = _meter.create_gauge("taskq.outbox.oldest", "s", "Age of the first row.")


def _labels(name: str, queue: str | None, error_type: str | None) -> dict[str, str]:
    labels = attributes.operation(name, queue)
    if error_type is not None:
        labels[attributes.ERROR_TYPE] = error_type
    return labels


def measure(name: str, queue: str | None, secs: float, error_type: str | None = None) -> None:
    """Records the duration of the client operation `name`, such as "send"."""
    _operations.record(secs, _labels(name, queue, error_type))


def measure_run(queue: str, secs: float, error_type: str | None) -> None:
    """Records how long a task's function ran."""
    _runs.record(secs, _labels("process", queue, error_type))


def count_sent(queue: str, count: int, error_type: str | None = None) -> None:
    """Counts tasks that were submitted to a queue. `error_type` is set if the submit failed."""
    _sent.add(count, _labels("send", queue, error_type))


def measure_outbox(database: str, counts: Mapping[str, tuple[int, float]] | None) -> None:
    """Records the state of an outbox, a database table of submits that are waiting to be sent.

    `counts` maps each row state to the number of rows and the age of the oldest, in seconds. It is
    None if the table cannot be read.
    """
    _outbox_up.set(0 if counts is None else 1, {"database": database})
    for state, (count, secs) in (counts or {}).items():
        _outbox_rows.set(count, {"database": database, "state": state})
        _outbox_oldest.set(secs, {"database": database, "state": state})


def count_consumed(queue: str, count: int) -> None:
    """Counts tasks that a worker has claimed from a queue."""
    _consumed.add(count, _labels("receive", queue, None))
