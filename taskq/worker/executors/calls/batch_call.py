"""Calls a function once for a whole batch of tasks.

`batches.py` passes each batch to the executor as a single combined task. The combined payload
contains the member tasks, and the combined result contains their outcomes. The cluster sees only
the individual tasks.
"""

from collections.abc import AsyncIterator, Iterator, Mapping, Sequence, ValuesView
from numbers import Number
from typing import Any

import msgpack

from taskq.functions.context import TaskContext, state_of
from taskq.functions.function import Ended, FunctionCall, PayloadError
from taskq.functions.secrecy import keep_secrets
from taskq.limits import HIDE_ARGS_HEADER
from taskq.results import ClaimedTask
from taskq.typed.shape import kind_of

# These sequences are no lists of results.
_BYTES = (bytes, bytearray, memoryview)


def as_one(tasks: Sequence[ClaimedTask]) -> ClaimedTask:
    """Combines tasks into one. It has the first task's identity, and the headers that all share."""
    members = [
        (
            task.task_id,
            task.token,
            task.queue,
            task.attempt,
            task.headers,
            task.payload,
            task.retries_left,
            task.keep_result,
        )
        for task in tasks
    ]
    headers = {
        key: value
        for key, value in tasks[0].headers.items()
        if all(task.headers.get(key) == value for task in tasks)
    }
    return tasks[0]._replace(payload=msgpack.packb(members), headers=headers)


def outcomes_of(ended: Ended, count: int) -> list[Ended]:
    """Splits the outcome of a batch into the outcomes of its `count` tasks."""
    if ended.result is None:  # the whole batch failed, for example because its process died
        return [ended] * count
    return [Ended(*fields) for fields in msgpack.unpackb(ended.result)]


class BatchCall(FunctionCall):
    """A call of a batch function.

    The function receives a list that contains each task's only argument. It returns a list with a
    result or an exception for each task. None, a number or a string is the result of all tasks.
    """

    __slots__ = ("_ended", "_members")

    def arguments(self) -> tuple[list[Any], dict[str, Any]]:
        """Returns the function's arguments. A task with an invalid payload fails individually."""
        # One item for each task: its failure if the payload is invalid, or else None.
        self._ended: list[Ended | None] = []
        # The calls for the tasks that have a valid payload.
        self._members: list[FunctionCall] = []
        values = []
        calls = []
        for fields in msgpack.unpackb(self.payload):
            task_id, token, queue, attempt, headers, payload, retries_left, keep_result = fields
            run = TaskContext(task_id, token, queue, self.run.name, attempt, headers)
            state_of(run).host = state_of(self.run).host
            state_of(run).keeps_result = keep_result is not False
            run.retries_left = retries_left
            calls.append(FunctionCall(self.function, payload, headers, self.rules, run))
        # The batch's output and log may contain data from any of its tasks. So if any task has an
        # encryption key, use that key for the batch, and for the tasks that have none.
        keys = (state_of(member.run).key for member in calls)
        batch_key = next((key for key in keys if key), None)
        state_of(self.run).key = batch_key
        if any(HIDE_ARGS_HEADER in member.headers for member in calls):
            keep_secrets()
        for member in calls:
            state_of(member.run).key = state_of(member.run).key or state_of(self.run).key
            member.failures = self.failures
            try:
                values.append(self._value_of(member))
            except Exception as error:  # noqa: BLE001 - decoding can run the user's constructors
                self._ended.append(member.raised(error))
            else:
                self._ended.append(None)
                self._members.append(member)
        if not values:
            raise PayloadError("No task of the batch has a valid payload.")
        self.run.batch = tuple(member.run for member in self._members)
        self.run.args = [values]
        return [values], {}

    def _value_of(self, member: FunctionCall) -> object:
        """Decodes a task's only argument. Raises PayloadError if it has more or fewer."""
        args, kwargs = member.arguments()
        values = [*args, *kwargs.values()]
        if len(values) != 1:
            raise PayloadError(f"A task of a batch has one argument, not {len(values)}.")
        return values[0]

    def returned(self, value: Any) -> Ended:
        """Converts the function's return value into an outcome for each task."""
        count = len(self._members)
        if hasattr(value, "tolist"):  # a NumPy array
            value = value.tolist()
        results = self._results_in(value)
        if len(results) != count:
            raise PayloadError(
                f"A batch function returns None or a list with a result for each task; it got "
                f"{count} tasks and returned {len(results)} results."
            )
        pairs = zip(self._members, results, strict=True)
        outcomes = [_outcome_of(member, result) for member, result in pairs]
        return Ended(ok=True, result=self._pack(outcomes))

    def _results_in(self, value: object) -> list[Any]:
        """Returns the results in a return value. Raises PayloadError if it is no list of them."""
        count = len(self._members)
        if value is None or isinstance(value, BaseException):
            return [value] * count
        items = value.values() if isinstance(value, Mapping) else value
        has_failures = isinstance(items, Sequence | ValuesView) and any(
            isinstance(item, BaseException) for item in items
        )
        is_kept = any(state_of(member.run).keeps_result for member in self._members)
        # A lazy iterator may not have processed the tasks yet, so success could lose work.
        if not (is_kept or has_failures or isinstance(value, Iterator | AsyncIterator)):
            return [None] * count  # nobody reads the value, so it need not match the tasks
        if isinstance(value, Number | str):  # such as a count, or "ok"
            return [value] * count
        if isinstance(value, Sequence | ValuesView) and not isinstance(value, _BYTES):
            return list(value)
        raise PayloadError(
            f"A batch function returns None or a list, not {kind_of(value)}. Return one result for"
            " each task, in the order of the arguments."
        )

    def raised(self, error: BaseException) -> Ended:
        """Converts the function's exception into an outcome for each task."""
        is_decoded = bool(self.run.batch)  # `arguments` sets `run.batch` when it succeeds
        was_decoding_interrupted = not is_decoded and not isinstance(error, PayloadError)
        if was_decoding_interrupted:
            return super().raised(error)  # one outcome for the whole batch
        # The tasks with invalid payloads already have their outcomes in `_ended`. Fail the rest.
        outcomes = []
        for member in self._members:
            member.run.stop_reason = self.run.stop_reason
            outcomes.append(member.raised(error))
        text = outcomes[0].error if outcomes else str(error)
        is_ctrl_c = any(outcome.is_ctrl_c for outcome in outcomes)
        return Ended(ok=False, result=self._pack(outcomes), error=text, is_ctrl_c=is_ctrl_c)

    def _pack(self, outcomes: list[Ended]) -> bytes:
        """Serializes all outcomes in task order. `outcomes` covers only the valid tasks."""
        rest = iter(outcomes)
        packed: bytes = msgpack.packb(
            # Each None in `_ended` is a valid task, and takes the next of `outcomes`.
            [ended or next(rest) for ended in self._ended],
            unicode_errors="replace",
        )
        return packed


def _outcome_of(member: FunctionCall, result: object) -> Ended:
    if isinstance(result, BaseException):
        return member.raised(result)
    try:
        return member.returned(result)
    except Exception as error:  # noqa: BLE001 - an invalid result fails only its own task
        return member.raised(error)
