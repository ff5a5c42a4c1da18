"""Asks the cluster which actions it would accept, so that the web UI offers only those.

The cluster judges that with the rules of the actions themselves (`PreviewActions`). Below feature
level 7 it cannot. The web UI then offers every action that fits the task's state.
"""

from collections.abc import Sequence
from itertools import batched
from typing import Any, NamedTuple
from uuid import UUID

from cluster.gateway.page.asking import Asker, id_of
from taskq.errors import ErrorCode, RequestRefused
from taskq.messages.actions import PREVIEW_COUNT_MAX, Action, Intent, Preview, PreviewActions

# The action that a task in each state most likely needs.
_LIKELY_ACTIONS = {"dead": Action.REDRIVE, "retrying": Action.RUN_NOW, "scheduled": Action.RUN_NOW}


class Offer(NamedTuple):
    """What a row may offer."""

    is_accepted: bool  # whether the action that was considered would change anything
    can_undo: bool  # whether a cancellation would run the undos of a dead workflow


async def previews_of(
    asker: Asker, intents: Sequence[Intent], *, by_id: bool
) -> list[Preview] | None:
    """Returns a preview for each intent, or None if the cluster's feature level has no previews."""
    previews: list[Preview] = []
    try:
        for batch in batched(intents, PREVIEW_COUNT_MAX, strict=False):
            previews += (await asker.ask(PreviewActions(list(batch), by_id))).previews
    except RequestRefused as error:
        if error.code != ErrorCode.UNKNOWN_MESSAGE:
            raise
        return None
    return previews


async def workflows_instead(
    asker: Asker, previews: Sequence[Preview]
) -> dict[bytes | None, dict[str, object]]:
    """Describes the dead workflows whose redrives would run the skipped children again, by id."""
    names = {preview.instead: preview.instead_name for preview in previews if preview.instead}
    intents = [Intent(task_id, Action.REDRIVE.value) for task_id in names]
    verdicts = await previews_of(asker, intents, by_id=False) or []
    return {
        task_id: {"id": str(UUID(bytes=task_id)), "name": name, "is_accepted": not verdict.reason}
        for (task_id, name), verdict in zip(names.items(), verdicts, strict=False)
    }


async def retriable_instead(asker: Asker, previews: Sequence[Preview]) -> set[bytes | None]:
    """Returns those values of `Preview.instead` whose redrive would be accepted."""
    workflows = await workflows_instead(asker, previews)
    return {task_id for task_id, workflow in workflows.items() if workflow["is_accepted"]}


async def offers_for(asker: Asker, intents: Sequence[Intent], *, by_id: bool) -> list[Offer]:
    """Returns what to offer for the task of each intent.

    For a step that runs again only with its workflow, the action is offered for that workflow.
    """
    previews = await previews_of(asker, intents, by_id=by_id) or [Preview("")] * len(intents)
    retriable = await retriable_instead(asker, previews)
    pairs = list(zip(intents, previews, strict=True))
    cancels = [
        Intent(intent.task_id, Action.CANCEL.value)
        for intent, preview in pairs
        if intent.action == Action.REDRIVE and preview.has_undos
    ]
    verdicts = await previews_of(asker, cancels, by_id=by_id) or []
    undoable_ids = {
        cancel.task_id
        for cancel, verdict in zip(cancels, verdicts, strict=False)
        if not verdict.reason
    }
    return [
        Offer(not preview.reason or preview.instead in retriable, intent.task_id in undoable_ids)
        for intent, preview in pairs
    ]


async def add_offers(asker: Asker, rows: Sequence[dict[str, Any]]) -> None:
    """Gives each row of a task the `offer` for its button, unless that action would be refused.

    A row that has an action to consider also gets `Offer.can_undo`.
    """
    candidates = [row for row in rows if row["state"] in _LIKELY_ACTIONS and not row["suspended"]]
    intents = [Intent(id_of(row["id"]), _LIKELY_ACTIONS[row["state"]].value) for row in candidates]
    offers = await offers_for(asker, intents, by_id=True)
    for row, intent, offer in zip(candidates, intents, offers, strict=True):
        row["can_undo"] = offer.can_undo
        if offer.is_accepted:
            row["offer"] = intent.action
