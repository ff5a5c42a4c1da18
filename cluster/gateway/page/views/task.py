"""One task: its life, its arguments, its result, its log, why it waits, and its steps."""

from __future__ import annotations

from typing import Any
from uuid import UUID

from cluster.gateway.page.asking import Asked, Asker, id_of
from cluster.gateway.page.rows import brief, error_line
from cluster.gateway.page.sentences import why_text
from cluster.gateway.page.survey import Survey, level_of
from cluster.gateway.page.views.log import log
from cluster.gateway.page.views.workflow import workflow
from cluster.gateway.rest.terms import shown_terms
from taskq import sealed
from taskq.client.notation import PAGE, converted
from taskq.client.shown_arguments import ARGS_LENGTH_MAX, shown_arguments
from taskq.commands import DescribeTask, QueryStatus
from taskq.results import Attempt

# How much of a payload and of a result is shown. Bytes.
SHOWN_SIZE_MAX = 65_536
ERROR_LENGTH_MAX = 20_000


async def task(asker: Asker, _survey: Survey, asked: Asked) -> dict[str, Any]:
    """The task with this `id`."""
    task_id = id_of(asked.get("id", ""))
    details = await asker.ask(DescribeTask(task_id, SHOWN_SIZE_MAX))
    view = details.tasks[0]
    cause = details.causes[0]
    arguments, cut = None, False
    if details.payload is not None:
        arguments = shown_arguments(details.payload, view.size, view.headers)
        cut = len(arguments) == ARGS_LENGTH_MAX or len(details.payload) < view.size
        cut = cut and not sealed.is_shown(arguments)
    result = (await asker.ask(QueryStatus(task_id))).result if view.has_result else None
    found = {
        **converted(view, PAGE),
        **brief(view),
        "parent": details.parent and str(UUID(bytes=details.parent)),
        "as_of": details.wall_ms,
        "terms": shown_terms(details.terms),
        "attempts": [attempt(one) | {"line": error_line(one)} for one in view.attempts],
        "arguments": arguments,
        "arguments_cut": cut,
        "arguments_hidden": details.payload_hidden,
        "why": why_text(cause, details.wall_ms),
        "why_level": level_of(cause),
        "worker_name": cause.worker_name,
        "result": None if result is None else sealed.shown(result) or _result_text(result),
        "result_cut": len(result or b"") > SHOWN_SIZE_MAX and not sealed.shown(result),
        "result_size": len(result or b""),
        "has_output": details.has_output,
        "log": await log(asker, view) if details.has_log else None,
    }
    steps = await workflow(asker, details, asked) if details.has_steps else None
    return {"task": found, "workflow": steps, "now": details.wall_ms}


def attempt(one: Attempt) -> dict[str, Any]:
    """A run, with the end of its error."""
    cut = "..." * (len(one.error) > ERROR_LENGTH_MAX)
    return converted(one, PAGE) | {"error": cut + one.error[-ERROR_LENGTH_MAX:]}


def _result_text(result: bytes) -> str:
    shown = result[:SHOWN_SIZE_MAX].decode("utf-8", "backslashreplace")
    return shown if len(result) <= SHOWN_SIZE_MAX else f"{shown}..."
