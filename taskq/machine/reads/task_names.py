"""Answers `ListTaskNames`: adds up the rows of each name over the queues that the asker may see."""

from __future__ import annotations

from collections.abc import Sequence
from heapq import nsmallest

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import DURATION_BUCKETS_MS
from taskq.machine.live.names import NO_QUEUE, Row
from taskq.machine.live.scope import KeyScope
from taskq.machine.live.state import State
from taskq.messages.actions import ListTaskNames, TaskNamePage, TaskNameView
from taskq.results import TaskState
from taskq.text.refusal_text import RAISE_LEVEL_ADVICE

# A page has no more names than this: each takes some microseconds to work out.
_NAME_COUNT_MAX = 500


def list_task_names(
    state: State, question: ListTaskNames, scope: KeyScope | None = None
) -> TaskNamePage | Refusal:
    """A page of names. The work is bounded by the number of rows. Refused: UNKNOWN_MESSAGE."""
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
    only = question.queue or (None if scope is None else scope.only)
    for queue in filter(is_wanted, names.rows if only is None else [only]):
        for name, row in names.rows.get(queue, {}).items():
            if question.after is None or name > question.after:
                rows.setdefault(name, []).append(row)
    shown = nsmallest(min(question.limit, _NAME_COUNT_MAX), rows)
    unlisted = sum(row.task_count for queue, row in names.rests.items() if is_wanted(queue))
    if NO_QUEUE in names.rests:
        unlisted = max(unlisted, 1)  # of which queues its tasks are is not known
    return TaskNamePage(
        names=[view_of(name, rows[name]) for name in shown],
        after=shown[-1] if len(shown) < len(rows) else None,
        unlisted=unlisted,
        counting=names.counted_to is not None,
        wall_ms=state.wall,
    )


def view_of(name: str, rows: Sequence[Row]) -> TaskNameView:
    """The sum of the rows of one name."""
    states = [sum(column) for column in zip(*[row.states for row in rows], strict=True)]
    durations = [sum(column) for column in zip(*[row.durations for row in rows], strict=True)]
    count, max_ms = sum(durations), max(row.max_ms for row in rows)
    return TaskNameView(
        name=name,
        **{state.name.lower(): states[state] for state in TaskState},
        since_wall_ms=min(row.since_wall for row in rows),
        completed_runs=count,
        failed_runs=sum(row.failed for row in rows),
        mean_ms=sum(row.sum_ms for row in rows) // max(count, 1),
        p50_ms=_percentile_ms(durations, 50, max_ms),
        p95_ms=_percentile_ms(durations, 95, max_ms),
        p99_ms=_percentile_ms(durations, 99, max_ms),
        max_ms=max_ms,
        durations=durations,
    )


def _percentile_ms(durations: list[int], percent: int, max_ms: int) -> int:
    """An estimate that takes the runs of a bucket as evenly spread, up to the longest run."""
    rank, low = -(-sum(durations) * percent // 100), 0
    for count, high in zip(durations, (*DURATION_BUCKETS_MS, max_ms), strict=True):
        if count and rank <= count:
            return low + (min(high, max_ms) - low) * rank // count
        rank, low = rank - count, high
    return 0
