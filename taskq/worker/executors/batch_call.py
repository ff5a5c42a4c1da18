"""One call of a function for many tasks.

An executor sees a batch as one run. Its payload holds the tasks, and its result their outcomes.
`executors/batches.py` makes such runs; the cluster knows only the single tasks.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence, ValuesView
from typing import Any

import msgpack

from taskq.functions.context import TaskContext, state_of
from taskq.functions.function import Ended, FunctionCall, PayloadError
from taskq.results import ClaimedTask
from taskq.typed.shape import kind_of, log
from taskq.warning import warn_once


def as_one(tasks: Sequence[ClaimedTask]) -> ClaimedTask:
    """The task that stands for a batch: its first one, with the headers that all have in common."""
    members = [
        (one.task_id, one.token, one.queue, one.attempt, one.headers, one.payload, one.retries_left)
        for one in tasks
    ]
    headers = {
        key: value
        for key, value in tasks[0].headers.items()
        if all(task.headers.get(key) == value for task in tasks)
    }
    return tasks[0]._replace(payload=msgpack.packb(members), headers=headers)


def outcomes_of(ended: Ended, count: int) -> list[Ended]:
    """The outcome of each task of a batch."""
    if ended.result is None:  # the executor made it: a process has died, for example
        return [ended] * count
    return [Ended(*fields) for fields in msgpack.unpackb(ended.result)]


class BatchCall(FunctionCall):
    """The function gets a list with the one argument of each task. It returns None, or a list with
    a result or an exception for each."""

    __slots__ = ("_ended", "_members")

    def arguments(self) -> tuple[list[Any], dict[str, Any]]:
        """See `Call`. A task with an invalid payload fails alone."""
        # In the order of the tasks; None for those that the function gets.
        self._ended: list[Ended | None] = []
        self._members: list[FunctionCall] = []
        values, calls = [], []
        for task_id, token, queue, attempt, headers, payload, left in msgpack.unpackb(self.payload):
            run = TaskContext(task_id, token, queue, self.run.name, attempt, headers)
            state_of(run).host, run.retries_left = state_of(self.run).host, left
            calls.append(FunctionCall(self.function, payload, headers, self.rules, run))
        # Output and log may tell of any member, so one that is encrypted decides for all.
        state_of(self.run).key = next(
            filter(None, (state_of(member.run).key for member in calls)), None
        )
        for member in calls:
            state_of(member.run).key = state_of(member.run).key or state_of(self.run).key
            member.failures = self.failures
            try:
                values.append(self._value_of(member))
            except Exception as error:  # noqa: BLE001 - also of the classes that it is made of
                self._ended.append(member.raised(error))
            else:
                self._ended.append(None)
                self._members.append(member)
        if not values:
            raise PayloadError("No task of the batch has a valid payload.")
        self.run.batch = tuple(member.run for member in self._members)
        self.run.args = [values]
        return [values], {}

    def _value_of(self, member: FunctionCall) -> Any:
        args, kwargs = member.arguments()
        values = [*args, *kwargs.values()]
        if len(values) != 1:
            raise PayloadError(f"A task of a batch has one argument, not {len(values)}.")
        return values[0]

    def returned(self, value: Any) -> Ended:
        """See `Call`."""
        count = len(self._members)
        value = value.tolist() if hasattr(value, "tolist") else value  # an array of NumPy
        is_list = isinstance(value, Sequence | ValuesView) and not isinstance(value, str | bytes)
        members = value.values() if isinstance(value, Mapping) else ()
        if isinstance(value, Iterator) or any(isinstance(one, Exception) for one in members):
            # The work has not been done, or not for all tasks.
            raise PayloadError(f"A batch function returns None or a list, not {kind_of(value)}.")
        results = list(value) if is_list else [value] * count
        if value is not None and not is_list:  # the work is done
            text = f"returns {kind_of(value)}, not a list. Each task of the batch gets that result."
            warn_once(log, f"The batch function {self.run.name} {text}")
        if len(results) != count:
            raise PayloadError(
                f"A batch function returns None or a list with a result for each task; it got "
                f"{count} tasks and returned {len(results)} results."
            )
        pairs = zip(self._members, results, strict=True)
        return Ended(ok=True, result=self._pack([_end(*pair) for pair in pairs]))

    def raised(self, error: BaseException) -> Ended:
        """See `Call`."""
        if not self.run.batch and not isinstance(error, PayloadError):
            return super().raised(error)  # stopped before all tasks were read
        outcomes = []
        for member in self._members:
            member.run.stop_reason = self.run.stop_reason
            outcomes.append(member.raised(error))
        text = outcomes[0].error if outcomes else str(error)
        return Ended(ok=False, result=self._pack(outcomes), error=text)

    def _pack(self, outcomes: list[Ended]) -> bytes:
        rest = iter(outcomes)
        packed: bytes = msgpack.packb(
            [ended or next(rest) for ended in self._ended], unicode_errors="replace"
        )
        return packed


def _end(member: FunctionCall, result: Any) -> Ended:
    if isinstance(result, BaseException):
        return member.raised(result)
    try:
        return member.returned(result)
    except Exception as error:  # noqa: BLE001 - it is the outcome of this task alone
        return member.raised(error)
