"""Converts kombu messages to taskq tasks and back, for the Celery transport.

A task's payload is one line of JSON with the message's headers and properties, followed by the
unchanged body.

The task does not use Celery's task id as its own id. Celery reuses that id for a retry, which the
cluster would discard as a duplicate.
"""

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

# The task header that holds Celery's task id. Every task that this transport submits has it.
HEADER = CELERY_ID_HEADER
# The task header that holds the number of milliseconds from submission until the message expires.
# It is used only in queues with a dead-letter exchange.
LIFETIME_HEADER = "celery-lifetime"
# The AMQP delivery mode of messages that need not be persistent.
TRANSIENT = 1

# The message property in which `publishing` remembers a failed attempt.
_FAILED_PROPERTY = "taskq_failed"
# Only properties of these types are sent.
_PLAIN = (str, bytes, int, float, dict, list, tuple, datetime, UUID, type(None))
# Supplies predetermined task ids inside a `with sent_once(...)` block, and is otherwise None.
_fixed_ids: ContextVar[Iterator[bytes] | None] = ContextVar("fixed_ids", default=None)


class Outgoing(NamedTuple):
    """A message that is ready to be routed."""

    task: SubmitTask  # its queue is filled in during routing
    exchange: str
    routing_key: str
    is_task: bool  # True for a Celery task, False for an event, a command or a reply
    is_transient: bool
    avoided: frozenset[str] = frozenset()  # the queues that must not receive it


@contextmanager
def sent_once(seed: bytes) -> Iterator[None]:
    """Gives deterministic ids to the Celery tasks that are published inside the block.

    The ids are derived from `seed`, which has the format of a task id. If any process repeats the
    block with the same seed, the cluster recognizes the ids and creates no duplicates.
    """
    token = _fixed_ids.set(derived_id(seed, str(number)) for number in itertools.count())
    try:
        yield
    finally:
        _fixed_ids.reset(token)


def derived_id(task_id: bytes, text: str) -> bytes:
    """Returns a new id that is determined by `task_id` and `text`.

    The first nine bytes are kept, because they hold the UUID's timestamp, version and variant.
    """
    return task_id[:9] + sha256(task_id + text.encode()).digest()[:7]


@contextmanager
def publishing(
    message: dict[str, Any], exchange: str, routing_key: str, options: Options
) -> Iterator[Outgoing]:
    """Prepares a message, and yields it to a block that publishes it.

    Every publish gets a new task id, even for the same message. The exception is a retry after a
    failure, which reuses the id because the cluster may already have the task. The failed attempt
    is remembered in the message's properties, since kombu passes the same dictionary to the retry.
    """
    properties = message["properties"]
    failed: Outgoing | None = properties.pop(_FAILED_PROPERTY, None)
    prepared = outgoing(message, exchange, routing_key, options, new_task_id())
    fixed_ids = _fixed_ids.get()
    if failed is not None and failed.task.payload == prepared.task.payload:
        prepared = failed
    elif prepared.is_task and fixed_ids is not None:
        prepared = prepared._replace(task=prepared.task._replace(id=next(fixed_ids)))
    try:
        yield prepared
    except BaseException:
        properties[_FAILED_PROPERTY] = prepared
        raise


def outgoing(
    message: dict[str, Any], exchange: str, routing_key: str, options: Options, task_id: bytes
) -> Outgoing:
    """Prepares a message for routing, and records the route in its `delivery_info`."""
    properties = message["properties"]
    properties["delivery_info"] = {"exchange": exchange, "routing_key": routing_key}
    task = _as_task(message, task_id, options)
    # Version 1 of Celery's protocol has no "task" header. Its tasks are recognized by their
    # "reply_to" property, together with the field "taskset" in the body.
    is_task = _is_task(message) or ("reply_to" in properties and b"taskset" in task.payload)
    is_transient = properties.get("delivery_mode") == TRANSIENT and not is_task
    return Outgoing(task, exchange, routing_key, is_task, is_transient)


def _is_task(message: dict[str, Any]) -> bool:
    """Returns whether a message is a Celery task rather than an event, a command or a reply."""
    return "task" in message["headers"]


def _as_task(message: dict[str, Any], task_id: bytes, options: Options) -> SubmitTask:
    headers = message["headers"]
    properties = message["properties"]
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
        # Celery's own retries do not use this setting. The transport needs one retry to requeue a
        # message, because only a message with a second attempt counts as `redelivered`.
        max_retries=1,
        backoff_ms=0,
        headers=task_headers,
        keep_result=False,
    )


def unpack(payload: bytes) -> dict[str, Any]:
    """Decodes a task's payload. Raises `ValueError` if it is not a kombu message."""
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
    """Encodes a message as a task's payload."""
    # kombu turns every unknown argument into a property. RabbitMQ ignores such properties, so
    # programs may pass objects that cannot be encoded. Leave those objects out.
    properties = {
        name: value for name, value in message["properties"].items() if isinstance(value, _PLAIN)
    }
    head = {**message, "properties": properties}
    del head["body"]
    return b"\n".join((json.dumps(head).encode(), str_to_bytes(message["body"] or b"")))


def eta_of(message: dict[str, Any]) -> int | None:
    """Returns a Celery task's `eta` in milliseconds since the epoch.

    Returns None if the `eta` is missing, is invalid or has no time zone. The cluster then delivers
    the task immediately, and leaves the `eta` to the Celery worker.
    """
    if not _is_task(message):
        return None
    text = message["headers"].get("eta")
    try:
        return None if text is None else wall_ms(datetime.fromisoformat(text), "eta")
    except TypeError, ValueError:
        return None


def _ttl_ms(message: dict[str, Any]) -> int | None:
    """Returns the time after which the cluster may drop a message, or None for no limit."""
    if _is_task(message):
        # An expired Celery task must still reach a worker, so that Celery can record it as revoked.
        return None
    expiration = message["properties"].get("expiration")
    return None if expiration is None else min(max(1, int(expiration)), DURATION_MS_MAX)
