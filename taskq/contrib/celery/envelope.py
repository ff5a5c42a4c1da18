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
from typing import Any, NamedTuple
from uuid import UUID

from kombu.utils import json
from kombu.utils.encoding import str_to_bytes

from taskq.client.calls.moment import wall_ms
from taskq.client.identifier import new_task_id
from taskq.commands import SubmitTask
from taskq.contrib.celery.location import Options
from taskq.limits import DURATION_MS_MAX, HEADER_SIZE_MAX, HIDE_ARGS_HEADER, TASK_NAME_SIZE_MAX
from taskq.text.call import CELERY_ID_HEADER

HEADER = CELERY_ID_HEADER
# Milliseconds from the submit until a message goes to its queue's dead-letter exchange.
LIFETIME_HEADER = "celery-lifetime"
TRANSIENT = 1  # a delivery mode of AMQP

_FAILED_PROPERTY = "taskq_failed"
_PLAIN = (str, bytes, int, float, dict, list, tuple, datetime, UUID, type(None))
_fixed_ids: ContextVar[Iterator[bytes] | None] = ContextVar("fixed_ids", default=None)


class Outgoing(NamedTuple):
    """A message on its way. `task` names no queue yet. `avoided`: queues that must not get it."""

    task: SubmitTask
    exchange: str
    routing_key: str
    is_task: bool
    is_transient: bool
    avoided: frozenset[str] = frozenset()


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


@contextmanager
def publishing(
    message: dict[str, Any], exchange: str, routing_key: str, options: Options
) -> Iterator[Outgoing]:
    """A message for a block that publishes it.

    Each publish has a new id, also of the same message. Only after a failure the next try has the
    same, because the cluster may have the task. kombu passes the same properties then.
    """
    properties = message["properties"]
    failed: Outgoing | None = properties.pop(_FAILED_PROPERTY, None)
    sent = outgoing(message, exchange, routing_key, options, new_task_id())
    if failed is not None and failed.task.payload == sent.task.payload:
        sent = failed
    elif sent.is_task and (fixed := _fixed_ids.get()) is not None:
        sent = sent._replace(task=sent.task._replace(id=next(fixed)))
    try:
        yield sent
    except BaseException:
        properties[_FAILED_PROPERTY] = sent
        raise


def outgoing(
    message: dict[str, Any], exchange: str, routing_key: str, options: Options, task_id: bytes
) -> Outgoing:
    """A message as it goes to an exchange."""
    properties = message["properties"]
    properties["delivery_info"] = {"exchange": exchange, "routing_key": routing_key}
    task = _as_task(message, task_id, options)
    # Version 1 of Celery's protocol has all fields of a task in the body.
    is_task = _is_task(message) or ("reply_to" in properties and b"taskset" in task.payload)
    is_transient = properties.get("delivery_mode") == TRANSIENT and not is_task
    return Outgoing(task, exchange, routing_key, is_task, is_transient)


def _is_task(message: dict[str, Any]) -> bool:
    """Whether Celery sends a task, and not an event, a command or a reply."""
    return "task" in message["headers"]


def _as_task(message: dict[str, Any], task_id: bytes, options: Options) -> SubmitTask:
    headers, properties = message["headers"], message["properties"]
    task_headers = {HEADER: str(headers.get("id", ""))[:HEADER_SIZE_MAX]}
    if HIDE_ARGS_HEADER in headers:
        task_headers[HIDE_ARGS_HEADER] = "1"
    return SubmitTask(
        id=task_id,
        queue="",
        name=str(headers.get("task", ""))[:TASK_NAME_SIZE_MAX],
        payload=_pack(message),
        priority=options.priority_of(properties.get("priority")),
        run_at_wall_ms=eta_of(message),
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
        raise ValueError(f"not a kombu message: {error!r}") from None
    properties.pop("body_encoding", None)  # left over if another transport had the message before
    message["body"] = body
    return message


def _pack(message: dict[str, Any]) -> bytes:
    # kombu makes a property of each argument that it does not know. RabbitMQ ignores those, so a
    # program may pass any object.
    properties = message["properties"].items()
    head = {**message, "properties": {k: v for k, v in properties if isinstance(v, _PLAIN)}}
    del head["body"]
    return b"\n".join((json.dumps(head).encode(), str_to_bytes(message["body"] or b"")))


def eta_of(message: dict[str, Any]) -> int | None:
    """Until when the cluster keeps a task. None for a date that is invalid or has no time zone: the
    worker decides what it means."""
    text = message["headers"].get("eta") if _is_task(message) else None
    try:
        return None if text is None else wall_ms(datetime.fromisoformat(text), "eta")
    except (TypeError, ValueError):
        return None


def _ttl_ms(message: dict[str, Any]) -> int | None:
    if _is_task(message):
        return None  # a worker must see that it has expired, or its result and chord never end
    expiration = message["properties"].get("expiration")
    return None if expiration is None else min(max(1, int(expiration)), DURATION_MS_MAX)
