"""Lists the web UI's actions, and carries out those that cancel, redrive or delete tasks.

An action on many tasks handles one page per request, and returns a cursor for the next page. The
browser can therefore show the progress, and closing the browser stops the action.
"""

from cluster.gateway.http.problem import Problem
from cluster.gateway.page.acting import Action, Params, audited, text_of
from cluster.gateway.page.asking import Asker, command_of, cursor_of, cursor_text, id_of
from cluster.gateway.page.controls import CONTROL_ACTIONS
from cluster.gateway.page.redrives import REDRIVE_ACTIONS
from cluster.gateway.page.search import filter_from
from cluster.gateway.page.sending import SENDING_ACTIONS
from cluster.gateway.page.skips import explained_skips
from taskq.client.features.acting import act_on_page
from taskq.commands import (
    CancelTask,
)
from taskq.errors import ErrorCode
from taskq.limits import WALL_MS_MAX
from taskq.messages.actions import ActOnTasks
from taskq.results import TaskState


async def on_tasks(asker: Asker, params: Params) -> dict[str, object]:
    """Applies an action to selected tasks, or to one page of the tasks that match a filter.

    The parameters are:

    - `action`: what to do with the tasks.
    - `as_of`: the time at which the user saw the tasks.
    - `task_ids` and `state`: select these tasks, if they have been in that state since `as_of`.
    - `filter` and `after`: alternatively, select the next page of tasks that matched at `as_of`.
    - `by_id`: true if the user chose a single task. A redrive normally skips a child whose workflow
      has dealt with its failure (`child_marks.py`). With `by_id`, the child is redriven.
    """
    fields = {"action": params.get("action")}
    as_of = params.get("as_of")
    if type(as_of) is not int or not 0 < as_of <= WALL_MS_MAX:
        raise Problem(400, ErrorCode.INVALID_REQUEST, "as_of must be a time in milliseconds")
    if params.get("task_ids") and params.get("state"):
        fields |= {"task_ids": params["task_ids"], "if_state": params["state"]}
        command = command_of(ActOnTasks, fields, as_of_wall_ms=as_of)
    elif "task_ids" not in params and isinstance(params.get("filter"), dict):
        page = {"as_of_wall_ms": as_of, "after": cursor_of(params.get("after"))}
        conditions = filter_from(params["filter"])._asdict()
        command = command_of(ActOnTasks, fields, **conditions, **page)
    else:
        raise Problem(400, ErrorCode.INVALID_REQUEST, "expected: task_ids and state, or filter")
    is_single = len(command.task_ids) == 1
    is_chosen = is_single and params.get("by_id") is True
    acted = await act_on_page(asker.act, command, is_chosen=is_chosen)
    reasons = [(skipped.reason, skipped.message) for skipped in acted.skipped]
    return {
        "done": acted.done,
        "asked": acted.stopping,  # running tasks that were asked to stop
        "repeated": acted.repeated,
        "skipped": explained_skips(reasons, single=is_single),
        "after": cursor_text(acted.after),
    }


async def cancel(asker: Asker, params: Params) -> dict[str, object]:
    """Cancels `task`.

    A running task is asked to stop, or is ended immediately if `force` is true.
    """
    task_id = text_of(params, "task")
    force = params.get("force") is True
    audit_fields: dict[str, object] = {"task_id": task_id}
    if force:
        audit_fields["force"] = True
    reply = await audited(asker, CancelTask(id_of(task_id), force), audit_fields)
    return {"state": TaskState(reply.state).name.lower(), "requested": reply.requested}


ACTIONS: dict[str, Action] = {
    "tasks": on_tasks,
    "cancel": cancel,
    **REDRIVE_ACTIONS,
    **SENDING_ACTIONS,
    **CONTROL_ACTIONS,
}
