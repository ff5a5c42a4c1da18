"""Checks the counts of `live/usage.py` against the tasks of a stored state, for `account.py`.

The number of task names is not limited, so their records are compared in a fixed number of
groups. The size of a task's steps and output is not in the task's own record. A group that has such
tasks can therefore only be checked for a lower bound, and the total of all groups is checked too.
"""

from collections import Counter
from collections.abc import Iterator

from taskq.machine.live.usage import decode_counted_to, decode_failed, failed_key
from taskq.machine.records import keys
from taskq.machine.store.task import BEGUN, DEAD, RETRYING, WAITING_STATES, Task

_GROUP_COUNT = 4_096


class UsageTally:
    """Accumulates one check. The family `keys.USAGE` must arrive before the first task."""

    def __init__(self) -> None:
        self._counted_to = decode_counted_to(None)
        # Each of these has stored counts minus actual counts, by queue.
        self._waiting_sizes: Counter[str] = Counter()
        self._delayed: Counter[str] = Counter()
        self._begun: Counter[str] = Counter()
        # The stored dead bytes minus the tasks' own sizes, by group of names.
        self._dead_sizes: Counter[int] = Counter()
        self._groups_with_parts: set[int] = set()  # those with steps or output
        # Stored counts minus actual counts, by group of names.
        self._retrying_counts: Counter[int] = Counter()
        self._retrying_sizes: Counter[int] = Counter()

    @property
    def is_complete(self) -> bool:
        """Whether the state says that all of its tasks are counted."""
        return self._counted_to is None

    def take(self, key: bytes, record: bytes) -> None:
        """Processes a record of the family `keys.USAGE`."""
        if key == keys.USAGE:
            self._counted_to = decode_counted_to(record)
        else:
            group = _group_of(key)
            failed = decode_failed(record)
            self._dead_sizes[group] += failed.dead_size
            self._retrying_counts[group] += failed.retrying_count
            self._retrying_sizes[group] += failed.retrying_size

    def take_queue(
        self, name: str, waiting_size: int = 0, delayed: int = 0, begun: int = 0
    ) -> None:
        """Processes the counts in a queue's record."""
        self._waiting_sizes[name] += waiting_size
        self._delayed[name] += delayed
        self._begun[name] += begun

    def take_task(self, task: Task) -> None:
        """Processes any task."""
        if self._counted_to is not None and task.id > self._counted_to:
            return
        if task.state == DEAD:
            group = _group_of(failed_key(task.queue, task.name))
            self._dead_sizes[group] -= task.size
            if task.steps or task.has_output:
                self._groups_with_parts.add(group)
        elif task.state == RETRYING:
            if not task.steps & BEGUN:
                group = _group_of(failed_key(task.queue, task.name))
                self._retrying_counts[group] -= 1
                self._retrying_sizes[group] -= task.size
        elif task.state in WAITING_STATES:
            if task.steps & BEGUN:
                self._begun[task.queue] -= 1
            else:
                self._waiting_sizes[task.queue] -= task.size
            if task.delayed_size:
                self._delayed[task.queue] -= 1

    def mistakes(self, parts_size: int) -> Iterator[str]:
        """Yields each inconsistency. `parts_size` is the steps and output of all dead letters."""
        for subject, balances in (
            ("waiting bytes", self._waiting_sizes),
            ("delayed tasks", self._delayed),
            ("begun workflows", self._begun),
        ):
            wrong = [name for name, balance in balances.items() if balance]
            if wrong:
                yield f"the {subject} of {len(wrong)} queues are wrong, for example of {wrong[0]}"
        is_group_wrong = any(
            balance < 0 or (balance > 0 and group not in self._groups_with_parts)
            for group, balance in self._dead_sizes.items()
        )
        is_total_wrong = self.is_complete and self._dead_sizes.total() != parts_size
        if is_group_wrong or is_total_wrong:
            yield "the dead bytes by task name do not match its tasks"
        if any(self._retrying_counts.values()) or any(self._retrying_sizes.values()):
            yield "the retries by task name do not match its tasks"


def _group_of(key: bytes) -> int:
    return hash(key) % _GROUP_COUNT
