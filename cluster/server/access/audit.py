"""Writes the audit log, which has a line for each administrative request, even a refused one.

The node that the client is connected to writes the line, because only that node knows the client.
That also applies to requests that are forwarded to the leader. A line never contains an API key.
The logger "audit" is always enabled (see `cluster/logging.py`).
"""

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

# The codes of the messages that are audited.
CODES = frozenset(
    code
    for code, row in MESSAGES.items()
    if row.role is Role.ADMIN and row.sort not in (Sort.INTERNAL, Sort.PUSH)
)
# The start of a backup is always logged. These later steps are logged only if they are refused.
_BACKUP_STEPS = frozenset({"ReadBackup", "EndBackup"})
# The maximum number of ids in one line. A batch may have a thousand.
_LISTED_MAX = 20
_UUID_SIZE = 16


def note(
    grant: Grant,
    address: str,
    request: Request,
    value: Any,
    last: Mapping[str, Any] | None = None,
) -> Mapping[str, Any] | None:
    """Logs an administrative request with its outcome, and returns the fields of the line.

    - `value`: the reply or refusal. It is bytes if another node encoded the reply, and None if the
      client has disconnected.
    - `last`: the result of the previous call for the same connection. It serves to leave out the
      repeated lines of a client that is only polling the progress of a change.
    """
    name = request.message.name
    if name in _BACKUP_STEPS and not isinstance(value, Refusal):
        return last
    outcome = _outcome(request, value)
    # "who", "client" and the outcome override any message field of the same name.
    details = {**_fields(request.command), "who": grant.who, "client": address, **outcome}
    line = {"request": name, **details}
    # A request that has changed tasks is logged even if its line is a repeat, as can happen during
    # a bulk action or a purge. "done" and "cancelled" are the counts of changed tasks.
    if line != last or outcome.get("done") or outcome.get("cancelled"):
        log.info(name, **details)
    return line


def _fields(command: Any) -> dict[str, object]:
    """Returns the fields of a command as they appear in the log."""
    if type(command) is not ActOnTasks:
        return {key: _format_field(field) for key, field in command._asdict().items()}
    # A bulk action selects tasks by id or by a filter. Only the conditions that are set are logged.
    fields: dict[str, object] = {"action": command.action, "as_of_wall_ms": command.as_of_wall_ms}
    if command.task_ids:
        return {**fields, "task_ids": _format_field(command.task_ids)}
    wanted = filter_of(command)._asdict().items()
    conditions = {key: value for key, value in wanted if value != Filter._field_defaults[key]}
    if command.state is not None:
        conditions["state"] = FILTER_WORDS[command.state]
    return {**fields, "filter": conditions}


def _outcome(request: Request, value: Any) -> dict[str, object]:
    """Returns the log fields that describe how a request ended."""
    if value is None:
        return {"outcome": "unknown", "why": "the client is gone"}
    if isinstance(value, Refusal):
        return {"outcome": "unknown" if value.unknown else value.code, "why": value.message}
    reply_class = request.message.reply
    if reply_class not in (MemberChange, Purged, Acted, BatchReply):
        return {"outcome": "done"}
    reply = revive(reply_class, unpack(value)) if isinstance(value, bytes) else value
    if reply_class is MemberChange:
        return {"outcome": reply.stage}
    if reply_class is Purged:
        return {"outcome": "done", "cancelled": reply.cancelled, "more": reply.more}
    if reply_class is Acted:
        skipped = dict(Counter(task.reason for task in reply.skipped))
        more = reply.after is not None  # `after` is the cursor of the next page
        return {"outcome": "done", "done": reply.done, "skipped": skipped, "more": more}
    refused = sum(1 for accepted, _ in reply.answers if not accepted)
    return {"outcome": "done", "done": len(reply.answers) - refused, "refused": refused}


def _format_field(field: object) -> object:
    """Prepares a value for the log by converting ids to text and shortening long lists."""
    if isinstance(field, bytes):
        if len(field) == _UUID_SIZE:
            return str(UUID(bytes=field))
        return field.hex()
    if isinstance(field, list | tuple):
        items = [_format_field(item) for item in field[:_LISTED_MAX]]
        if len(field) > _LISTED_MAX:
            items.append(f"and {len(field) - _LISTED_MAX} more")
        return items
    return field


def keys_replaced(before: Iterable[ApiKey], now: Iterable[ApiKey], sessions_ended: int) -> None:
    """Logs which API keys a reload of the configuration has added and removed."""
    old_keys = list(before)
    new_keys = list(now)
    log.info(
        "keys replaced",
        who="configuration",
        added=[key.label for key in new_keys if not any(map(key.grants_as, old_keys))],
        removed=[key.label for key in old_keys if not any(map(key.grants_as, new_keys))],
        sessions_ended=sessions_ended,
        outcome="done",
    )


def keys_kept(why: list[str]) -> None:
    """Logs that the API keys are unchanged, because the reloaded configuration was refused."""
    log.warning("keys kept", who="configuration", outcome="refused", why=why)
