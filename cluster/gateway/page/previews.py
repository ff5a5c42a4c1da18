"""Tells the dialogs and the view of a task what actions would do, before they are confirmed."""

from collections.abc import Mapping
from typing import Any
from uuid import UUID

from cluster.gateway.page.asking import Asker, Params, cursor_of, cursor_text, id_of, number_of
from cluster.gateway.page.known_names import known_names
from cluster.gateway.page.offers import previews_of, retriable_instead, workflows_instead
from cluster.gateway.page.search import Scan, filter_from
from cluster.gateway.page.skips import explained_skips
from taskq.client.features.redrive_order import read_arguments, replacing_key
from taskq.messages.actions import ACT_COUNT_MAX, Action, Intent
from taskq.messages.search import SearchTasks
from taskq.results import FINAL_STATES, TaskState, TaskView


async def preview(asker: Asker, params: Params) -> dict[str, object]:
    """Sums up what `action` would do to the tasks `ids`, or to one page of a filter's tasks.

    `ids` are separated by commas, and `by_id` is as for the action. In the result, `is_known` is
    false if the cluster cannot tell.
    """
    after = None
    if "ids" in params:
        task_ids = [id_of(text) for text in params["ids"].split(",")]
    else:
        conditions = filter_from(params)._asdict()
        query = SearchTasks(**conditions, limit=ACT_COUNT_MAX, payload_size_max=0)
        page = await asker.ask(query._replace(after=cursor_of(params.get("after"))))
        task_ids = [row.task_id for row in page.tasks]
        after = page.after
    intents = [Intent(task_id, params.get("action", "")) for task_id in task_ids]
    by_id = "by_id" in params
    previews = await previews_of(asker, intents, by_id=by_id)
    if previews is None:
        return {"is_known": False}
    accepted = [preview for preview in previews if not preview.reason]
    reasons = [(preview.reason, preview.message) for preview in previews if preview.reason]
    return {
        "is_known": True,
        "accepted": len(accepted),
        "has_children": any(preview.is_child for preview in accepted),
        "has_workflows": any(preview.is_workflow for preview in accepted),
        "has_undos": any(preview.has_undos for preview in accepted),
        "skipped": explained_skips(reasons, single=by_id),
        "instead": list((await workflows_instead(asker, previews)).values()),
        "after": cursor_text(after),
    }


async def redrive_keys(asker: Asker, params: Params) -> dict[str, object]:
    """Lists one page of a filter's tasks, newest first, for `parts/redrive_order.js`.

    Each task is its id and its `replacing_key`. Tasks submitted after `as_of` are left out.
    """
    query = SearchTasks(**filter_from(params)._asdict(), limit=ACT_COUNT_MAX, payload_size_max=0)
    page = await asker.act(query._replace(after=cursor_of(params.get("after"))))
    as_of = number_of(params.get("as_of"), page.wall_ms)
    rows = [row for row in page.tasks if not as_of < row.submitted_wall_ms <= page.wall_ms]
    arguments = await read_arguments(asker.act, [row.task_id for row in rows])
    tasks = [
        (str(UUID(bytes=row.task_id)), replacing_key(row.queue, arguments[row.task_id]))
        for row in rows
        if row.task_id in arguments
    ]
    return {"tasks": tasks, "after": cursor_text(page.after)}


async def refusals(
    asker: Asker,
    task: TaskView,
    workflow: Mapping[str, Any] | None,
    advice: Mapping[str, Any] | None,
) -> dict[str, object]:
    """Returns which of the actions that a task's view could offer would be refused.

    `workflow` and `advice` are the view's timeline and its ways to run the task again.

    - `actions` maps each refused action on the task to its `reason`, its `text`, and whether a
      workflow can be redriven `instead`.
    - `redrives` lists the refused redrives from a step, as [task id, step, whether it keeps keys].
    """
    actions = [Action.REDRIVE, Action.CANCEL] if task.state in FINAL_STATES else [Action.RUN_NOW]
    intents = [Intent(task.task_id, action.value) for action in actions]
    if workflow and task.state in (TaskState.DEAD, TaskState.CANCELLED):
        intents += _redrives_from_steps(task, workflow, advice)
    previews = await previews_of(asker, intents, by_id=True) or []
    retriable = await retriable_instead(asker, previews)
    refused = [pair for pair in zip(intents, previews, strict=False) if pair[1].reason]
    return {
        "actions": {
            intent.action: {
                "reason": preview.reason,
                "text": preview.message,
                "instead": preview.instead in retriable,
            }
            for intent, preview in refused
            if intent.step is None
        },
        "redrives": [
            [str(UUID(bytes=intent.task_id)), intent.step, intent.keeps_keys]
            for intent, _ in refused
            if intent.step is not None
        ],
    }


def _redrives_from_steps(
    task: TaskView, workflow: Mapping[str, Any], advice: Mapping[str, Any] | None
) -> list[Intent]:
    """Returns the redrives from the start, from each shown step, and those of the advice."""
    redrive = Action.REDRIVE.value
    steps = [
        "",
        task.redrive_from,
        *(row["step"] for row in workflow["rows"] if row.get("is_step")),
    ]
    intents = [Intent(task.task_id, redrive, step) for step in steps]
    for choice in advice["choices"] if advice else ():
        intents.append(
            Intent(id_of(choice["task_id"]), redrive, choice["step"], choice["keeps_keys"])
        )
    return list(dict.fromkeys(intents))


# The scans with which dialogs prepare their questions.
DIALOG_SCANS: dict[str, Scan] = {
    "preview": preview,
    "known_names": known_names,
    "redrive_keys": redrive_keys,
}
