"""Reads and replaces the new tasks in any request that creates some.

Such a request is a submit, a batch, a signal that starts its workflow, a workflow's command with
children, or a request with schedules. A schedule counts as the task that it submits.
"""

from typing import Any

from taskq.commands import SubmitTask, SubmitTasks
from taskq.messages.flow import Enqueue, NewTask, Submit
from taskq.messages.mailbox import Deliver, DeliverFromRun
from taskq.messages.schedules import DeclareRelease, DeclareWorker, PutSchedule
from taskq.messages.steps import Child, PutSteps, Wait

# The fields that a schedule and its task have in common. A schedule's `name` is its own.
_SHARED_FIELDS = [
    name for name in NewTask._fields if name in PutSchedule._fields and name != "name"
]


def tasks_in(request: Any) -> list[Submit]:
    """Returns the tasks that a request creates."""
    kind = type(request)
    if kind in (SubmitTask, NewTask):
        return [request]
    if kind in (SubmitTasks, Enqueue):
        return list(request.tasks)
    if kind in (PutSteps, Wait):
        # A command that has come from a pool process has lists instead of named tuples.
        return [NewTask(*Child(*child).task) for child in request.children]
    if kind in (Deliver, DeliverFromRun):
        return [] if request.start is None else [request.start]
    if kind is PutSchedule:
        return [_task_of(request)]
    if kind in (DeclareRelease, DeclareWorker):
        return [_task_of(schedule) for schedule in request.schedules]
    return []


def with_tasks(request: Any, tasks: list[Submit]) -> Any:
    """Returns the request with `tasks` in place of those that `tasks_in` has returned.

    If a task has gained terms, a `SubmitTask` becomes a `NewTask`, and `SubmitTasks` an `Enqueue`.
    """
    kind = type(request)
    if kind in (SubmitTask, NewTask):
        return tasks[0]
    if kind is SubmitTasks and NewTask in map(type, tasks):
        return Enqueue([NewTask(*task) for task in tasks])
    if kind in (SubmitTasks, Enqueue):
        return request._replace(tasks=tasks)
    if kind in (PutSteps, Wait):
        pairs = zip(request.children, tasks, strict=True)
        children = [Child(*old)._replace(task=NewTask(*new)) for old, new in pairs]
        return request._replace(children=children)
    if kind in (Deliver, DeliverFromRun):
        return request._replace(start=tasks[0])
    if kind is PutSchedule:
        return _with_task(request, tasks[0])
    return request._replace(schedules=list(map(_with_task, request.schedules, tasks, strict=True)))


def _task_of(schedule: PutSchedule) -> NewTask:
    fields = {name: getattr(schedule, name) for name in _SHARED_FIELDS}
    return NewTask(id=None, name=schedule.task, **fields)


def _with_task(schedule: PutSchedule, task: Submit) -> PutSchedule:
    return schedule._replace(**{name: getattr(task, name) for name in _SHARED_FIELDS})
