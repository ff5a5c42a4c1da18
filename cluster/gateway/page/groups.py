"""Counts and selects the dead tasks of a failure group, with messages that every feature level has.

Both go through the dead tasks in pieces, in the order in which they died, up to the time of the
question. A task that dies later is left alone; else one that fails again at once would be retried
for ever.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from cluster.gateway.http.problem import Problem
from cluster.gateway.page.asking import Asked, Asker, cursor_of, cursor_text, number_of, queue_of
from taskq.commands import GetStats, ListDead
from taskq.errors import ErrorCode
from taskq.machine.reads.failures import split_error

# Dead tasks that one request looks at, and acts on.
PIECE_COUNT = 500


class Piece(NamedTuple):
    """The tasks of the group among `seen` dead ones, and where to go on; None at the end."""

    task_ids: list[bytes]
    seen: int
    after: str | None


async def count_group(asker: Asker, asked: Asked) -> dict[str, Any]:
    """One page of the count of tasks that died up to `died_until`, or up to now."""
    now = number_of(asked.get("died_until"), 0) or (await asker.act(GetStats())).wall_ms
    group = [asked.get(name, "") for name in ("name", "error", "message")]
    piece = await _piece(asker, asked, group, now)
    return {"count": len(piece.task_ids), "seen": piece.seen, "after": piece.after, "now": now}


async def select_group(asker: Asker, asked: Mapping[str, Any]) -> Piece:
    """The next tasks of `group` that died up to `until`. Raises Problem."""
    group, until = asked.get("group"), asked.get("until")
    if not isinstance(group, list) or len(group) != 3 or type(until) is not int:
        text = "expected: task, or group (name, error, message) and until"
        raise Problem(400, ErrorCode.INVALID_REQUEST, text)
    return await _piece(asker, asked, group, until)


async def _piece(asker: Asker, asked: Mapping[str, Any], group: Sequence[str], until: int) -> Piece:
    page = await asker.act(ListDead(queue_of(asked), cursor_of(asked.get("after")), PIECE_COUNT))
    views = [one for one in page.tasks if one.ended_wall_ms <= until]
    chosen = [one.task_id for one in views if [one.name, *split_error(one.reason)] == group]
    over = len(views) < len(page.tasks)
    return Piece(chosen, len(views), None if over else cursor_text(page.after))
