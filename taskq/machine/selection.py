"""Resolves a bulk action, such as "cancel all tasks with this tag", to explicit task ids.

A client sends `ActOnTasks` with either ids or a filter. The matching tasks depend on the client's
API key, but log entries carry no API keys. The leader therefore selects the tasks first, and
proposes `ActOnIds` commands in batches. These commands skip tasks that have changed since the
selection.

The leader also chooses the order of the ids, which matters for a redrive (`_in_redrive_order`).
"""

from collections.abc import Callable

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.scope import KeyScope
from taskq.machine.machine import Machine
from taskq.machine.rules.actions import is_later, not_found, version_of
from taskq.machine.store.task import Task
from taskq.messages.actions import (
    ACT_COUNT_MAX,
    Acted,
    Action,
    ActOnIds,
    ActOnTasks,
    InternalAction,
)
from taskq.messages.search import Filter, SearchPage, SearchTasks, filter_of
from taskq.messages.terms import REPLACE

_NO_FILTER = Filter()


def why_invalid(command: ActOnTasks) -> Refusal | None:
    """Returns a refusal if the action is unknown, or the selection is empty or contradictory."""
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


def _in_redrive_order(machine: Machine, ids: list[bytes]) -> list[bytes]:
    """Sorts the tasks of a redrive, oldest first.

    Tasks with one unique key that replaces or debounces are the exception. The newest goes first,
    and takes the key. The others follow it directly, and so are refused.
    """
    tasks = [task for task in map(machine.state.tasks.load, ids) if task is not None]
    tasks.sort(key=lambda task: (task.submitted_wall, task.id), reverse=True)
    # The ids by key, or else by id. Both the groups and the tasks in each are newest first.
    groups: dict[object, list[bytes]] = {}
    for task in tasks:
        groups.setdefault(_replacing_key(task) or task.id, []).append(task.id)
    ordered = [task_id for group in reversed(groups.values()) for task_id in group]
    return list(dict.fromkeys(ordered + ids))  # The missing tasks come last.


def _replacing_key(task: Task) -> tuple[str, str] | None:
    terms = task.terms
    if terms is None or (terms.on_conflict != REPLACE and not terms.debounce_ms):
        return None
    return task.queue, terms.unique


class TaskSelection:
    """Tracks the progress of one `ActOnTasks` request.

    Call `step` until it returns a reply or a refusal. Whenever it returns a command, apply the
    command and pass the result to `add`.

    - `ask`: runs a query with the client's permissions.
    - `scope`: the queues that the client may access, or None for all queues.
    """

    def __init__(
        self,
        command: ActOnTasks,
        ask: Callable[[SearchTasks], SearchPage | Refusal],
        scope: KeyScope | None,
    ) -> None:
        self._command = command
        self._ask = ask
        self._scope = scope
        self._ids = list(dict.fromkeys(command.task_ids))  # unprocessed ids, without duplicates
        self._answer: Acted | None = None
        # Whether a batch has been applied. Its changes remain even if a later batch is refused.
        self.has_acted = False

    def step(self, machine: Machine) -> ActOnIds | Acted | Refusal:
        """Returns the next command to propose, or the final reply to the request."""
        command = self._command
        if self._answer is None:  # This is the first call.
            refusal = why_invalid(command)
            if refusal is not None:
                return refusal
            as_of = command.as_of_wall_ms or machine.wall_ms
            self._answer = Acted(
                done=0, skipped=[], seen=len(self._ids), after=None, as_of_wall_ms=as_of
            )
            if not self._ids:
                return self._search(machine, self._answer)
            if command.action == Action.REDRIVE:
                self._ids = _in_redrive_order(machine, self._ids)
        while self._ids:
            batch = self._ids[:ACT_COUNT_MAX]
            self._ids = self._ids[ACT_COUNT_MAX:]
            covered = self._covered(machine, batch, self._answer)
            if covered:
                entry = self._entry(covered, self._versions(machine, covered))
                can_move_ahead = machine.state.runs(levels.READY_TASKS_MOVE_AHEAD)
                if entry.action == Action.RUN_NOW and can_move_ahead:
                    return entry._replace(action=InternalAction.RUN_NEXT.value)
                return entry
        # Inaccessible tasks and missing tasks are both reported as "not found". Each batch lists
        # the inaccessible tasks first, which would give them away. Restore the request's order.
        positions = {task_id: position for position, task_id in enumerate(command.task_ids)}
        self._answer.skipped.sort(key=lambda skipped: positions.get(skipped.task_id, 0))
        return self._answer

    def add(self, acted: Acted) -> None:
        """Adds the result of one batch to the reply."""
        assert self._answer is not None, "a result without an entry"
        self.has_acted = True
        self._answer = self._answer._replace(
            done=self._answer.done + acted.done,
            skipped=self._answer.skipped + acted.skipped,
            stopping=self._answer.stopping + acted.stopping,
        )

    def _covered(self, machine: Machine, ids: list[bytes], answer: Acted) -> list[bytes]:
        """Returns the ids that the client may act on, and reports the others as not found."""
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
        """Returns the version that each task must have to satisfy `if_state`, if that is set.

        A version combines a task's state and attempt number. `ActOnIds` compares versions to detect
        that a task has changed.
        """
        wanted = self._command.if_state
        if wanted is None:
            return []
        tasks = map(machine.state.tasks.load, ids)
        return [version_of(wanted, 0 if task is None else task.attempt) for task in tasks]

    def _search(self, machine: Machine, answer: Acted) -> ActOnIds | Acted | Refusal:
        """Returns a command for one page of matching tasks, or the reply if no task matches."""
        command = self._command
        wanted = filter_of(command)._asdict()
        page = self._ask(
            SearchTasks(**wanted, after=command.after, limit=ACT_COUNT_MAX, payload_size_max=0)
        )
        if isinstance(page, Refusal):
            return page
        self._answer = answer._replace(seen=page.seen, after=page.after)
        as_of = command.as_of_wall_ms
        now = machine.wall_ms
        # Leave out the tasks that were submitted after the request's cutoff time.
        rows = [row for row in page.tasks if not is_later(row.submitted_wall_ms, as_of, now)]
        if not rows:
            return self._answer
        version_by_id = {row.task_id: version_of(row.state, row.attempt) for row in rows}
        ids = list(version_by_id)
        if command.action == Action.REDRIVE:
            ids = _in_redrive_order(machine, ids)
        versions = [version_by_id[task_id] for task_id in ids]
        return self._entry(ids, versions if self._by_state else [])

    def _entry(self, ids: list[bytes], versions: list[int]) -> ActOnIds:
        command = self._command
        return ActOnIds(command.action, ids, versions, command.as_of_wall_ms, self._by_state)

    @property
    def _by_state(self) -> bool:
        """Whether to skip a task whose state has changed since it was selected.

        A cancellation or deletion skips such tasks only if its filter depends on the state. For
        example, cancelling by tag must also cancel a task that has started in the meantime.
        """
        command = self._command
        if command.action not in (Action.CANCEL, Action.DELETE):
            return True  # the other actions are not safe to repeat
        state_filters = (
            command.state,
            command.if_state,
            command.error,
            command.message,
            command.text,
            command.waits_for,
        )
        return any(value is not None for value in state_filters)
