"""What a receiver gets: the body and its signature, in the form of Standard Webhooks. Pure."""

from __future__ import annotations

import base64
import hmac
from collections.abc import Sequence
from uuid import UUID

from pydantic import BaseModel

from cluster.gateway.rest.contents import write_content
from cluster.gateway.rest.json_text import write_json
from taskq.client.notation import time_text
from taskq.limits import KIB
from taskq.results import TaskView

# Web frameworks refuse bodies from 100 kB on by default. Receivers fetch larger results.
RESULT_SIZE_MAX = 64 * KIB


class Ended(BaseModel):
    """The payload of a delivery, which the machine wrote when the task ended."""

    url: str
    task_id: UUID
    queue: str
    name: str
    state: str
    attempt: int
    ended_wall_ms: int
    reason: str


def body_of(ended: Ended, task: TaskView | None) -> bytes:
    """`task`: what the cluster has under that id now, for the result."""
    data = ended.model_dump(mode="json", exclude={"url", "ended_wall_ms"})
    # After its retention, the id may have been given to a task of somebody else.
    same = task and (task.queue, task.ended_wall_ms) == (ended.queue, ended.ended_wall_ms)
    if task and same and task.result is not None and len(task.result) <= RESULT_SIZE_MAX:
        data |= write_content("result", task.result, task.headers, as_bytes=False)
    moment = time_text(ended.ended_wall_ms)
    return write_json({"type": f"task.{ended.state}", "timestamp": moment, "data": data})


def signed(keys: Sequence[bytes], delivery_id: str, unix_secs: int, body: bytes) -> dict[str, str]:
    """The headers that prove where a body is from: one signature for each key."""
    content = f"{delivery_id}.{unix_secs}.".encode() + body
    digests = (base64.b64encode(hmac.digest(key, content, "sha256")).decode() for key in keys)
    return {
        "webhook-id": delivery_id,
        "webhook-timestamp": str(unix_secs),
        "webhook-signature": " ".join(f"v1,{digest}" for digest in digests),
    }
