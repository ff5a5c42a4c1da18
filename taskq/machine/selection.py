"""Turns an `ActOnTasks` into log entries that name their tasks.

    ActOnTasks --ids, or one page of a search--> ActOnIds --applied--> the next piece, or the answer

Which tasks a request means depends on the asker's key, and the log knows nothing of keys. So the
leader selects the tasks, and the entry skips those that have changed in between.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.scope import KeyScope
from taskq.machine.machine import Machine
from taskq.machine.rules.actions import is_later, not_found, version_of
from taskq.messages.actions import ACT_COUNT_MAX, Acted, Action, ActOnIds, ActOnTasks
from taskq.messages.search import Filter, SearchTasks, filter_of

_NO_FILTER = Filter()


def why_invalid(command: ActOnTasks) -> Refusal | None:
    """Why a request does not say clearly what to do with which tasks, or None."""
    wanted = filter_of(command)
    if command.action not in tuple(Action):
        text = f"action: must be one of {', '.join(Action)}"
    elif command.task_ids:
        if wanted == _NO_FILTER and not command.all_tasks and command.after is None:
            return None
        text = "task_ids: cannot be combined with a filter, all_tasks or after"
    elif command.if_state is not None:
        text = "if_state: requires task_ids"
    elif wanted.text == "":
        text = "text: must not be empty"
    elif command.all_tasks or wanted != _NO_FILTER:
        return None
    else:
        text = "no tasks are selected: give task_ids or a filter, or set all_tasks"
    return refuse(ErrorCode.INVALID_REQUEST, text)


class TaskSelection:
    """One request. Call `step`, and `add` with the result of each entry that it returns.

    `ask` answers a question as the asker would get it; `scope`: what the asker may know of."""

    def __init__(
        self, command: ActOnTasks, ask: Callable[[Any], Any], scope: KeyScope | None
    ) -> None:
        self._command = command
        self._ask = ask
        self._scope = scope
        self._ids = list(dict.fromkeys(command.task_ids))
        self._answer: Acted | None = None
        # Whether an entry was applied: a refusal then no longer means that nothing was done.
        self.has_acted = False

    def step(self, machine: Machine) -> ActOnIds | Acted | Refusal:
        """The next entry to propose, or the answer to the request."""
        command = self._command
        if self._answer is None:
            if (refusal := why_invalid(command)) is not None:
                return refusal
            as_of = command.as_of_wall_ms or machine.wall_ms
            self._answer = Acted(0, [], len(self._ids), None, as_of)
            if not self._ids:
                return self._search(machine, self._answer)
        while self._ids:
            piece, self._ids = self._ids[:ACT_COUNT_MAX], self._ids[ACT_COUNT_MAX:]
            covered = self._covered(machine, piece, self._answer)
            if covered:
                return self._entry(covered, self._versions(machine, covered))
        # In the order of the request: it must not show which of the missing tasks belong to others.
        places = {task_id: place for place, task_id in enumerate(command.task_ids)}
        self._answer.skipped.sort(key=lambda one: places.get(one.task_id, 0))
        return self._answer

    def add(self, acted: Acted) -> None:
        """Takes the result of the entry that `step` returned."""
        assert self._answer is not None, "a result without an entry"
        self.has_acted = True
        self._answer = self._answer._replace(
            done=self._answer.done + acted.done,
            skipped=self._answer.skipped + acted.skipped,
            stopping=self._answer.stopping + acted.stopping,
        )

    def _covered(self, machine: Machine, ids: list[bytes], answer: Acted) -> list[bytes]:
        """The ids that the asker may act on. The others are skipped as if they did not exist."""
        if self._scope is None:
            return ids
        covered = []
        for task_id in ids:
            queue = machine.queue_of(task_id)
            if queue is not None and self._scope.covers(queue):
                covered.append(task_id)
            else:
                answer.skipped.append(not_found(task_id))
        return covered

    def _versions(self, machine: Machine, ids: list[bytes]) -> list[int]:
        """What each task must be for `if_state`. The entry skips one that is in another state."""
        wanted = self._command.if_state
        if wanted is None:
            return []
        tasks = map(machine.state.tasks.load, ids)
        return [version_of(wanted, 0 if task is None else task.attempt) for task in tasks]

    def _search(self, machine: Machine, answer: Acted) -> ActOnIds | Acted | Refusal:
        command = self._command
        wanted = filter_of(command)._asdict()
        page = self._ask(
            SearchTasks(**wanted, after=command.after, limit=ACT_COUNT_MAX, payload_size_max=0)
        )
        if isinstance(page, Refusal):
            return page
        self._answer = answer._replace(seen=page.seen, after=page.after)
        as_of, now = command.as_of_wall_ms, machine.wall_ms
        rows = [row for row in page.tasks if not is_later(row.submitted_wall_ms, as_of, now)]
        if not rows:
            return self._answer
        versions = [version_of(row.state, row.attempt) for row in rows]
        return self._entry([row.task_id for row in rows], versions if self._by_state else [])

    def _entry(self, ids: list[bytes], versions: list[int]) -> ActOnIds:
        command = self._command
        return ActOnIds(command.action, ids, versions, command.as_of_wall_ms, self._by_state)

    @property
    def _by_state(self) -> bool:
        """Whether a task is no longer meant once its state has changed. Cancelling all tasks with a
        tag also means those that have begun to run since."""
        command = self._command
        conditions = (command.state, command.if_state, command.error, command.message, command.text)
        is_repeatable = command.action in (Action.CANCEL, Action.DELETE)
        return not is_repeatable or any(one is not None for one in (*conditions, command.waits_for))
