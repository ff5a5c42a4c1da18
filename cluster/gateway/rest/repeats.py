"""The header Idempotency-Key: the id that it stands for, and the fingerprint of a submit.

From feature level 3 on the cluster compares fingerprints (`taskq/keyed_ids.py`). Before that, the
gateway compares a submit with what it can read of the earlier task.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from hashlib import sha256
from typing import Any

from starlette.requests import Request

from cluster.gateway.broker import GATEWAY, Broker
from cluster.gateway.http.pacing import Steps
from cluster.gateway.http.problem import Problem
from cluster.gateway.ids import id_field_of, is_repeatable, with_ids
from cluster.gateway.rest.json_text import is_short
from taskq.client.forms import REST, name_in
from taskq.commands import DescribeTask, GetCluster
from taskq.errors import ErrorCode, NotFound
from taskq.keyed_ids import ANOTHER_BODY, FINGERPRINT, FINGERPRINT_SIZE, SINCE_LEVEL
from taskq.limits import KIB
from taskq.messages.flow import NewTask
from taskq.messages.steps import Signal
from taskq.telemetry.trace_context import TRACEPARENT, TRACESTATE

KEY_SIZE_MAX = 255
KEY_AND_ID = "cannot be combined with the header Idempotency-Key"
_STEP_SIZE = 256 * KIB
# Of an earlier task's payload, so much is compared. So many such tasks are read at once.
_COMPARED_SIZE = 4 * KIB
_READ_COUNT = 50


def key_of(request: Request) -> str | None:
    """The key of a request, if it has one. Raises ValueError."""
    key = request.headers.get("idempotency-key")
    if key is not None and not 1 <= len(key) <= KEY_SIZE_MAX:
        raise ValueError(f"Idempotency-Key: must have 1 to {KEY_SIZE_MAX} characters")
    return key


def id_of_key(place: str, key: str) -> bytes:
    """The id that an idempotency key stands for, always the same: a UUIDv8 (RFC 9562, section 5.8).
    In another `place`, a queue or a resource, it is another one."""
    value = int.from_bytes(sha256(f"{place}\n{key}".encode()).digest()[:16])
    value = value & ~(0xF << 76) | 0x8 << 76
    value = value & ~(0b11 << 62) | 0b10 << 62
    return value.to_bytes(16)


def repeatable(request: Request, place: str, command: Any) -> Any:
    """The command with its id, if it has such a field: from the header, or a new one."""
    key = key_of(request) if is_repeatable(command.__class__) else None
    if key is None:
        return with_ids(command)
    name = id_field_of(command.__class__) or "key"
    if getattr(command, name):
        raise ValueError(f"{name_in(REST, type(command), name)}: {KEY_AND_ID}")
    made = id_of_key(place, key)
    return command._replace(**{name: made.hex() if type(command) is Signal else made})


def with_key(task: NewTask, key: str) -> Steps[NewTask]:
    """The task with the id of the key, and with its fingerprint. That leaves out what may differ
    in a retry: the trace context, and the order of names."""
    headers = {n: v for n, v in task.headers.items() if n not in (TRACEPARENT, TRACESTATE)}
    fields = task._replace(payload=b"", headers=headers)._asdict()
    # A field that a later version adds must not change the fingerprint of a task without it.
    said = {name: one for name, one in fields.items() if one != NewTask._field_defaults.get(name)}
    digest = sha256(json.dumps(said, sort_keys=True).encode())
    payload = task.payload
    if is_short(payload):
        with suppress(ValueError):
            payload = json.dumps(json.loads(payload), sort_keys=True).encode()
    for at in range(0, len(payload), _STEP_SIZE):
        digest.update(payload[at : at + _STEP_SIZE])
        yield
    terms = {**task.terms, FINGERPRINT: digest.digest()[:FINGERPRINT_SIZE].hex()}
    return task._replace(id=id_of_key(task.queue, key), terms=terms)


class Repeats:
    """See the module."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._level = 0  # nothing lowers it

    async def checked(self, tasks: list[NewTask]) -> list[NewTask]:
        """The tasks as the cluster takes them. Raises Problem."""
        if self._level < SINCE_LEVEL:
            self._level = max(self._level, (await self._broker.call(GATEWAY, GetCluster())).level)
        if self._level >= SINCE_LEVEL:
            return tasks
        keyed = [task for task in tasks if task.terms.pop(FINGERPRINT, None)]
        for at in range(0, len(keyed), _READ_COUNT):
            await asyncio.gather(*map(self._compare, keyed[at : at + _READ_COUNT]))
        return tasks

    async def _compare(self, task: NewTask) -> None:
        assert task.id is not None, "the key gave it one"
        try:
            found = await self._broker.call(GATEWAY, DescribeTask(task.id, _COMPARED_SIZE))
        except NotFound:
            return
        earlier = found.tasks[0]
        if earlier.queue != task.queue:
            text = "Idempotency-Key: its id is taken; use another key, or run taskq cluster upgrade"
            raise Problem(409, ErrorCode.ALREADY_EXISTS, text)
        is_same = (earlier.name, earlier.size) == (task.name, len(task.payload))
        is_same = is_same and task.payload.startswith(found.payload or b"")
        if not is_same and "debounce_ms" not in found.terms:  # later submits replace its payload
            raise Problem(409, ErrorCode.ALREADY_EXISTS, ANOTHER_BODY)
