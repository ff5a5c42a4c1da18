"""Merges similar task failures into groups.

A node uses this module to group the tasks in one page of results. Its clients use it to merge the
groups of several pages. A failure's place is the line of code that raised the error.
"""

from collections import Counter, defaultdict

from taskq.results import FAILURE_WORKERS_SHOWN, FailureGroup, MessageCount, TaskState
from taskq.text.error_text import ErrorCause, bare_message, exact_message, message_pattern


def group_of_one(
    task_id: bytes,
    name: str,
    state: int,
    cause: ErrorCause,
    times: tuple[int, int],
    worker: tuple[str, str],
) -> FailureGroup:
    """Returns a group that contains one failed task.

    - `times`: when the task first and last failed with this cause, in wall-clock milliseconds.
    - `worker`: the name and the app release of the task's last worker. Either may be empty.
    """
    began_ms, last_ms = times
    worker_name, release = worker
    return FailureGroup(
        name=name,
        error=cause.error,
        message=cause.message,
        dead=1 if state == TaskState.DEAD else 0,
        retrying=1 if state == TaskState.RETRYING else 0,
        # These two fields consider only the last failure of each task, so in a group of one task
        # they are equal. The time of the very first failure is in `began_wall_ms`.
        first_wall_ms=last_ms,
        last_wall_ms=last_ms,
        task_id=task_id,
        place=cause.place,
        example=cause.example,
        began_wall_ms=began_ms,
        workers=[worker_name] if worker_name else [],
        releases=[release] if release else [],
        messages=[MessageCount(bare_message(cause.line), 1)],
    )


class FailureGroups:
    """Merges groups that have the same task name, exception type and place.

    If the place is unknown, the messages are compared instead.
    """

    def __init__(self) -> None:
        self._groups: dict[tuple[str, str, str], FailureGroup] = {}
        self._messages: dict[tuple[str, str, str], Counter[str]] = defaultdict(Counter)

    def add(self, group: FailureGroup) -> None:
        """Adds a group, and merges it with an existing group if they match."""
        key_message = exact_message(group.place, group.message)
        key = group.name, group.error, key_message
        self._messages[key].update(dict(group.messages))
        other = self._groups.get(key)
        if other is not None:
            latest = group if group.last_wall_ms > other.last_wall_ms else other
            group = latest._replace(
                message=group.message if group.message == other.message else key_message,
                dead=group.dead + other.dead,
                retrying=group.retrying + other.retrying,
                first_wall_ms=min(group.first_wall_ms, other.first_wall_ms),
                began_wall_ms=min(group.began_wall_ms, other.began_wall_ms),
                workers=_merge_names(other.workers, group.workers),
                releases=_merge_releases(other.releases, group.releases),
            )
        self._groups[key] = group

    def all(self) -> list[FailureGroup]:
        """Returns the groups in the order in which they first appeared.

        A group's name, error and message also serve as its search filter. If a message also occurs
        at another place, it is replaced with a pattern that names the group's place, or its lack.
        """
        # A node of 0.6.0 reports no `messages`, so the group's own message stands for them.
        patterns_of = {
            key: set(map(message_pattern, self._messages[key])) or {group.message}
            for key, group in self._groups.items()
        }
        place_counts = Counter(
            (name, error, pattern)
            for (name, error, _), patterns in patterns_of.items()
            for pattern in patterns
        )
        groups = []
        for key, group in self._groups.items():
            name, error, key_message = key
            is_ambiguous = any(place_counts[name, error, text] > 1 for text in patterns_of[key])
            groups.append(
                group._replace(
                    message=key_message if is_ambiguous else group.message,
                    messages=[MessageCount(*pair) for pair in self._messages[key].most_common()],
                )
            )
        return groups


def _merge_releases(first: list[str], second: list[str]) -> list[str]:
    """Merges two lists of releases.

    If exactly one list is empty, it contributes the entry "unknown". Without that entry, the known
    releases would appear to have caused all the failures.
    """
    if not first and not second:
        return []
    return _merge_names(first or ["unknown"], second or ["unknown"])


def _merge_names(first: list[str], second: list[str]) -> list[str]:
    """Returns the distinct names in two lists, limited in number and then sorted."""
    distinct = list(dict.fromkeys(first + second))
    return sorted(distinct[:FAILURE_WORKERS_SHOWN])
