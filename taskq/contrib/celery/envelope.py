"""A message of kombu as a task.

The payload is one line of JSON with headers and properties, and then the body as it is. The task
has an id of its own, because Celery sends its id again for a retry.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import datetime
from hashlib import sha256
from typing import Any
from uuid import UUID

from kombu.utils import json
from kombu.utils.encoding import str_to_bytes

from taskq.client.identifier import new_task_id
from taskq.client.moment import wall_ms
from taskq.commands import SubmitTask
from taskq.contrib.celery.options import Options
from taskq.limits import DURATION_MS_MAX, HEADER_SIZE_MAX, HIDE_ARGS_HEADER, TASK_NAME_SIZE_MAX

# Tasks with this header are messages of kombu. Its value is Celery's id of the task, if any.
HEADER = "celery-id"
TRANSIENT = 1  # a delivery mode of AMQP
# Replies whose reader is gone must not wait for ever: they count as waiting tasks.
TRANSIENT_TTL_MS = 86_400_000

_ID_PROPERTY = "taskq_id"
_PLAIN = (str, bytes, int, float, dict, list, tuple, datetime, UUID, type(None))
_fixed_ids: ContextVar[Iterator[bytes] | None] = ContextVar("fixed_ids", default=None)


@contextmanager
def sent_once(seed: bytes) -> Iterator[None]:
    """Messages of the block get ids that follow from `seed`, a task id. If any process runs the
    same block again, the cluster knows them and makes no second task."""
    token = _fixed_ids.set(derived_id(seed, str(number)) for number in itertools.count())
    try:
        yield
    finally:
        _fixed_ids.reset(token)


def derived_id(task_id: bytes, text: str) -> bytes:
    """Another id with the time, version and variant of `task_id`."""
    return task_id[:9] + sha256(task_id + text.encode()).digest()[:7]


def is_task(message: dict[str, Any]) -> bool:
    """Whether Celery sends a task, and not an event, a command or a reply."""
    return "task" in message["headers"]


def as_task(message: dict[str, Any], queue: str, options: Options) -> SubmitTask:
    """The submit of a message."""
    headers, properties = message["headers"], message["properties"]
    # If kombu tries a publish again, it passes the same properties: the id stays the same.
    if _ID_PROPERTY not in properties:
        fixed = _fixed_ids.get() if is_task(message) else None
        properties[_ID_PROPERTY] = new_task_id() if fixed is None else next(fixed)
    task_headers = {HEADER: str(headers.get("id", ""))[:HEADER_SIZE_MAX]}
    if HIDE_ARGS_HEADER in headers:
        task_headers[HIDE_ARGS_HEADER] = "1"
    return SubmitTask(
        id=properties[_ID_PROPERTY],
        queue=queue,
        name=str(headers.get("task", ""))[:TASK_NAME_SIZE_MAX],
        payload=_pack(message),
        priority=options.priority_of(properties.get("priority")),
        run_at_wall_ms=_eta(headers.get("eta")) if is_task(message) else None,
        ttl_ms=_ttl_ms(message),
        max_retries=1,  # for the first requeue
        backoff_ms=0,
        headers=task_headers,
        keep_result=False,
    )


def unpack(payload: bytes) -> dict[str, Any]:
    """The message of a payload. Raises ValueError if it is none."""
    head, _, body = payload.partition(b"\n")
    try:
        message: dict[str, Any] = json.loads(head)
        properties = message["properties"]
        properties["delivery_info"] = dict(properties["delivery_info"])
        message["headers"] = dict(message["headers"])
    except (LookupError, TypeError, RecursionError) as error:
        raise ValueError(f"not a message of kombu: {error!r}") from None
    properties.pop("body_encoding", None)  # left over if another transport had the message before
    message["body"] = body
    return message


def _pack(message: dict[str, Any]) -> bytes:
    # kombu makes a property of each argument that it does not know. RabbitMQ ignores those, so a
    # program may pass any object.
    properties = message["properties"].items()
    head = {**message, "properties": {k: v for k, v in properties if isinstance(v, _PLAIN)}}
    del head["body"], head["properties"][_ID_PROPERTY]
    return b"\n".join((json.dumps(head).encode(), str_to_bytes(message["body"] or b"")))


def _eta(text: Any) -> int | None:
    """None for a date that is invalid or has no time zone: the worker decides what it means."""
    try:
        return None if text is None else wall_ms(datetime.fromisoformat(text), "eta")
    except (TypeError, ValueError):
        return None


def _ttl_ms(message: dict[str, Any]) -> int | None:
    if is_task(message):
        return None  # a worker must see that it has expired, or its result and chord never end
    properties = message["properties"]
    if properties.get("expiration") is not None:
        return min(max(1, int(properties["expiration"])), DURATION_MS_MAX)
    return TRANSIENT_TTL_MS if properties.get("delivery_mode") == TRANSIENT else None
