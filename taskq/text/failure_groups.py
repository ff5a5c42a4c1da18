"""Adds up groups of failures: a node those of single tasks, and its askers those of pages."""

from __future__ import annotations

from collections import Counter

from taskq.results import FAILURE_WORKERS_SHOWN, FailureGroup, TaskState
from taskq.text.error_text import ErrorCause, any_message


def group_of_one(
    task_id: bytes,
    name: str,
    state: int,
    cause: ErrorCause,
    times: tuple[int, int],
    worker: tuple[str, str],
) -> FailureGroup:
    """`times`: when the task first and last failed for this cause. `worker`: the name and release
    of its last worker."""
    began, last = times
    counts = int(state == TaskState.DEAD), int(state == TaskState.RETRYING)
    workers, releases = ([one] if one else [] for one in worker)
    first = name, cause.error, cause.message, *counts, last, last, task_id
    return FailureGroup(*first, cause.place, cause.example, began, workers, releases)


class FailureGroups:
    """Groups with the same name, type and place are one. Without a place, the message decides."""

    def __init__(self) -> None:
        self._known: dict[tuple[str, str, str], FailureGroup] = {}

    def add(self, group: FailureGroup) -> None:
        """Counts in a group."""
        message = any_message(group.place) or group.message
        key = group.name, group.error, message
        other = self._known.get(key)
        if other is not None:
            last = group if group.last_wall_ms > other.last_wall_ms else other
            group = last._replace(
                message=group.message if group.message == other.message else message,
                dead=group.dead + other.dead,
                retrying=group.retrying + other.retrying,
                first_wall_ms=min(group.first_wall_ms, other.first_wall_ms),
                began_wall_ms=min(group.began_wall_ms, other.began_wall_ms),
                workers=_joined(other.workers, group.workers),
                releases=_releases(other.releases, group.releases),
            )
        self._known[key] = group

    def all(self) -> list[FailureGroup]:
        """The groups, in the order in which they came up. No two have the same filter."""
        filters = Counter(one[:3] for one in self._known.values())
        return [
            one._replace(message=message) if filters[one[:3]] > 1 else one
            for (_, _, message), one in self._known.items()
        ]


def _releases(known: list[str], more: list[str]) -> list[str]:
    """One release alone would get the blame for the failures of workers that name none."""
    return _joined(known or ["unknown"], more or ["unknown"]) if known or more else []


def _joined(known: list[str], more: list[str]) -> list[str]:
    return sorted(list(dict.fromkeys(known + more))[:FAILURE_WORKERS_SHOWN])
