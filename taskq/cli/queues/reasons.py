"""Why tasks wait, for tables of queues."""

from __future__ import annotations

from collections.abc import Iterable

from taskq.client import Client
from taskq.client.views import QueueStatus, WaitReason
from taskq.errors import ErrorCode, InvalidRequest


def reasons_of(client: Client, queues: Iterable[QueueStatus]) -> dict[str, WaitReason]:
    """Queue -> why its next task waits, for queues with ready or scheduled tasks. Empty if the
    nodes are of an older version, which cannot tell."""
    names = [queue.name for queue in queues if queue.ready or queue.scheduled]
    if not names:
        return {}
    try:
        reasons = client.explain_queues(names)
    except InvalidRequest as error:
        if error.code != ErrorCode.UNKNOWN_MESSAGE:
            raise
        return {}
    return {name: reason for name, reason in zip(names, reasons, strict=True) if reason}
