"""Answers `ListTaskNames`, which reports task counts and run times for each task name.

The state has one `Row` of statistics for each name in each queue (`live/names.py`). This module
adds up a name's rows over the queues that the client may see. The number of rows is limited. Tasks
whose name has no row are counted in overflow rows (`rests`), and are reported as `unlisted`. An
overflow row belongs to one queue, or to the whole cluster if its queue is `NO_QUEUE`.
"""

from collections.abc import Sequence
from heapq import nsmallest

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import DURATION_BUCKETS_MS
from taskq.machine.live.names import NO_QUEUE, Row
from taskq.machine.live.scope import KeyScope, asked_queue
from taskq.machine.live.state import State
from taskq.messages.actions import ListTaskNames, TaskNamePage, TaskNameView
from taskq.primitives.percentiles import Histogram
from taskq.results import TaskState
from taskq.text.refusal_text import RAISE_LEVEL_ADVICE

# The maximum number of names in a page. Each takes a few microseconds to compute.
_NAME_COUNT_MAX = 500


def list_task_names(
    state: State, question: ListTaskNames, scope: KeyScope | None = None
) -> TaskNamePage | Refusal:
    """Returns a page of task names. The work is bounded by the number of rows.

    Refuses with UNKNOWN_MESSAGE if the cluster's feature level is too low.
    """
    names = state.names
    if names is None:
        text = (
            f"ListTaskNames needs feature level {levels.NAME_COUNTS}, and the cluster is at level"
            f" {state.level}: {RAISE_LEVEL_ADVICE}"
        )
        return refuse(ErrorCode.UNKNOWN_MESSAGE, text)

    def is_wanted(queue: str) -> bool:
        is_covered = scope is None or (queue != NO_QUEUE and scope.covers(queue))
        return is_covered and question.queue in (None, queue)

    rows: dict[str, list[Row]] = {}
    only_queue = asked_queue(question.queue or None, scope)
    queues = names.rows if only_queue is None else [only_queue]
    for queue in filter(is_wanted, queues):
        for name, row in names.rows.get(queue, {}).items():
            if question.after is None or name > question.after:
                rows.setdefault(name, []).append(row)
    shown = nsmallest(min(question.limit, _NAME_COUNT_MAX), rows)
    unlisted = sum(row.task_count for queue, row in names.rests.items() if is_wanted(queue))
    if NO_QUEUE in names.rests:
        # The cluster-wide overflow row may contain tasks of the requested queues. Their number is
        # unknown, so report at least 1 to show that the list may be incomplete.
        unlisted = max(unlisted, 1)
    return TaskNamePage(
        names=[view_of(name, rows[name]) for name in shown],
        after=shown[-1] if len(shown) < len(rows) else None,
        unlisted=unlisted,
        counting=names.counted_to is not None,  # whether some tasks have yet to be counted
        wall_ms=state.wall,
    )


def view_of(name: str, rows: Sequence[Row]) -> TaskNameView:
    """Combines the rows of one name into its statistics."""
    states = _column_sums([row.states for row in rows])
    durations = _column_sums([row.durations for row in rows])
    count = sum(durations)
    max_ms = max(row.max_ms for row in rows)
    mean_ms = sum(row.sum_ms for row in rows) // max(count, 1)
    histogram = Histogram(DURATION_BUCKETS_MS, durations, mean_ms, max_ms)
    return TaskNameView(
        name=name,
        **{state.name.lower(): states[state] for state in TaskState},
        since_wall_ms=min(row.since_wall for row in rows),
        completed_runs=count,
        failed_runs=sum(row.failed for row in rows),
        mean_ms=mean_ms,
        p50_ms=histogram.estimate(50),
        p95_ms=histogram.estimate(95),
        p99_ms=histogram.estimate(99),
        max_ms=max_ms,
        durations=durations,
    )


def _column_sums(table: list[list[int]]) -> list[int]:
    return [sum(column) for column in zip(*table, strict=True)]
