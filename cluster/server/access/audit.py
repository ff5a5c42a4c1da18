"""The audit log: one line for each administrative request to this node, also if it was refused.

Its logger, "audit", is always on (`cluster/logging.py`). The node that the client is connected to
writes the line, because it knows the client. The leader may have carried the request out. A line
never contains a key.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any
from uuid import UUID

import structlog

from cluster.config.groups import ApiKey
from cluster.server.access.access import Grant
from taskq.client.display.notation import FILTER_WORDS
from taskq.errors import Refusal
from taskq.messages.actions import Acted, ActOnTasks
from taskq.messages.search import Filter, filter_of
from taskq.protocol.codec import Request
from taskq.protocol.revive import revive
from taskq.protocol.unpack import unpack
from taskq.registry import MESSAGES, Role, Sort
from taskq.results import BatchReply, MemberChange, Purged

log = structlog.get_logger("audit")

# Messages whose answers are noted.
CODES = frozenset(
    code
    for code, row in MESSAGES.items()
    if row.role is Role.ADMIN and row.sort not in (Sort.INTERNAL, Sort.PUSH)
)
# Steps of a backup, which has a line for its beginning. They get one only if they are refused.
_STEPS = frozenset({"ReadBackup", "EndBackup"})
# Ids in one line. A batch may have a thousand.
_LISTED_MAX = 20


def note(
    grant: Grant,
    address: str,
    request: Request,
    value: Any,
    last: Mapping[str, Any] | None = None,
) -> Mapping[str, Any] | None:
    """Logs an administrative request that was answered with `value`: its reply, a reply that
    another node packed (`split_reply`), a refusal, or None if the client is gone.

    `last` is what this function returned before for the same connection. If nothing has changed
    since, the client only asks how far a change is, and no line is written."""
    name = request.message.name
    if name in _STEPS and not isinstance(value, Refusal):
        return last
    outcome = _outcome(request, value)
    # A field of the message may have the same name: then the value here wins.
    told = {**_fields(request.command), "who": grant.who, "client": address, **outcome}
    line = {"request": name, **told}
    # Two pages of one action, or of a purge, may look alike. Both have changed tasks.
    if line != last or outcome.get("done") or outcome.get("cancelled"):
        log.info(name, **told)
    return line


def _fields(command: Any) -> dict[str, Any]:
    if type(command) is not ActOnTasks:
        return {key: _shown(field) for key, field in command._asdict().items()}
    fields: dict[str, Any] = {"action": command.action, "as_of_wall_ms": command.as_of_wall_ms}
    if command.task_ids:
        return {**fields, "task_ids": _shown(command.task_ids)}
    wanted = filter_of(command)._asdict().items()
    conditions = {key: one for key, one in wanted if one != Filter._field_defaults[key]}
    if command.state is not None:
        conditions["state"] = FILTER_WORDS[command.state]
    return {**fields, "filter": conditions}


def _outcome(request: Request, value: Any) -> dict[str, Any]:
    if value is None:
        return {"outcome": "unknown", "why": "the client is gone"}
    if isinstance(value, Refusal):
        return {"outcome": "unknown" if value.unknown else value.code, "why": value.message}
    shape = request.message.reply
    if shape not in (MemberChange, Purged, Acted, BatchReply):
        return {"outcome": "done"}
    reply = revive(shape, unpack(value)) if isinstance(value, bytes) else value
    if shape is MemberChange:
        return {"outcome": reply.stage}
    if shape is Purged:
        return {"outcome": "done", "cancelled": reply.cancelled, "more": reply.more}
    if shape is Acted:
        skipped = dict(Counter(one.reason for one in reply.skipped))
        more = reply.after is not None
        return {"outcome": "done", "done": reply.done, "skipped": skipped, "more": more}
    refused = sum(not accepted for accepted, _ in reply.answers)
    return {"outcome": "done", "done": len(reply.answers) - refused, "refused": refused}


def _shown(field: Any) -> Any:
    if isinstance(field, bytes):
        return str(UUID(bytes=field)) if len(field) == 16 else field.hex()
    if isinstance(field, list | tuple):
        shown = [_shown(one) for one in field[:_LISTED_MAX]]
        return [*shown, f"and {len(field) - _LISTED_MAX} more"] if field[_LISTED_MAX:] else shown
    return field


def keys_replaced(before: Iterable[ApiKey], now: Iterable[ApiKey], sessions_ended: int) -> None:
    """The API keys were replaced."""
    had, have = list(before), list(now)
    log.info(
        "keys replaced",
        who="configuration",
        added=[key.label for key in have if not any(map(key.grants_as, had))],
        removed=[key.label for key in had if not any(map(key.grants_as, have))],
        sessions_ended=sessions_ended,
        outcome="done",
    )


def keys_kept(why: list[str]) -> None:
    """The configuration was read again and refused, so the API keys stay as they are."""
    log.warning("keys kept", who="configuration", outcome="refused", why=why)
