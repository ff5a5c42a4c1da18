"""The kept log of a task, for the view of the task."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from cluster.gateway.page.asking import Asker
from taskq import sealed
from taskq.client.output import log_of_async
from taskq.results import TaskView


async def log(asker: Asker, view: TaskView) -> dict[str, Any]:
    """Its lines by attempt. `others` has those of the runs that the task does not list."""
    client = SimpleNamespace(call=lambda question, _timeout: asker.ask(question))
    found = await log_of_async(client, view.task_id, None)
    listed = {one.number for one in view.attempts}
    runs: dict[int, list[str]] = {}
    for line in found.lines:
        runs.setdefault(line.attempt if line.attempt in listed else 0, []).append(line.text)
    shown = {number: _shown(lines) for number, lines in runs.items()}
    others = shown.pop(0, None)
    return {"attempts": shown, "others": others, "dropped": found.dropped, "hidden": found.hidden}


def _shown(lines: list[str]) -> dict[str, Any]:
    text = "\n".join(dict.fromkeys(lines) if all(map(sealed.is_shown, lines)) else lines)
    return {"text": text, "count": len(lines)}
