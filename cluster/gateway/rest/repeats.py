"""The header Idempotency-Key: the id that it stands for, and the fingerprint of a submit.

From feature level 3 on the cluster compares fingerprints (`taskq/messages/keyed_ids.py`).
Before that, the
gateway compares a submit with what it can read of the earlier task.

A fingerprint leaves out what a client may compute anew for each attempt: dates, durations, and
headers other than carried variables, which may name a tenant. That of version 0.3.0 included them.
Clusters still have such fingerprints, so a submit that is refused with one form is sent again with
the other.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from hashlib import sha256
from typing import Any

from starlette.requests import Request

from cluster.gateway.http.problem import Problem
from cluster.gateway.rest.json_text import is_short
from cluster.gateway.upstream.broker import GATEWAY, Broker, Caller
from cluster.gateway.upstream.ids import SIGNALS, id_field_of, is_repeatable, with_ids
from taskq.client.display.notation import REST, name_in
from taskq.commands import DescribeTask, GetCluster
from taskq.errors import ErrorCode, NotFound, Refusal, RequestRefused
from taskq.functions.hooks.carry import HEADER_PREFIX
from taskq.levels import KEYED_IDS
from taskq.limits import KIB
from taskq.messages.flow import Enqueue, NewTask
from taskq.messages.keyed_ids import ANOTHER_BODY, FINGERPRINT, FINGERPRINT_SIZE
from taskq.primitives.slices import Steps
from taskq.results import BatchReply, MemberView
from taskq.telemetry.trace_context import TRACEPARENT, TRACESTATE
from taskq.typed.codec import CONTENT_TYPE_HEADER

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
    return command._replace(**{name: made.hex() if type(command) in SIGNALS else made})


def with_key(task: NewTask, key: str) -> Steps[NewTask]:
    """The task with the id of the key, for `Repeats`. Its term has both forms of the fingerprint,
    with a space between them. The order of names counts in neither."""
    headers = {n: v for n, v in task.headers.items() if n not in (TRACEPARENT, TRACESTATE)}
    whole = task._replace(payload=b"", headers=headers)._asdict()
    lasting = _without_times(whole) | {
        "headers": {
            n: v
            for n, v in headers.items()
            if n == CONTENT_TYPE_HEADER or n.startswith(HEADER_PREFIX)
        },
        "terms": _without_times(task.terms),
    }
    digests = [sha256(text) for text in dict.fromkeys(map(_text_of, (lasting, whole)))]
    payload = task.payload
    if is_short(payload):
        with suppress(ValueError):
            payload = json.dumps(json.loads(payload), sort_keys=True).encode()
    for at in range(0, len(payload), _STEP_SIZE):
        for digest in digests:
            digest.update(payload[at : at + _STEP_SIZE])
            yield
    forms = " ".join(digest.digest()[:FINGERPRINT_SIZE].hex() for digest in digests)
    return task._replace(id=id_of_key(task.queue, key), terms={**task.terms, FINGERPRINT: forms})


def _without_times(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: one for name, one in fields.items() if not name.endswith("_ms")}


def _text_of(fields: dict[str, Any]) -> bytes:
    """A field that a later version adds must not change the fingerprint of a task without it."""
    said = {name: one for name, one in fields.items() if one != NewTask._field_defaults.get(name)}
    return json.dumps(said, sort_keys=True).encode()


def _with_form(task: NewTask, *, of_0_3: bool) -> NewTask:
    if not (forms := task.terms.get(FINGERPRINT, "").split()):
        return task
    return task._replace(terms={**task.terms, FINGERPRINT: forms[-1 if of_0_3 else 0]})


class Repeats:
    """Submits tasks, which may be those of `with_key`: first `checked`, then `enqueue`."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._level = 0  # nothing lowers it
        # During an upgrade from 0.3.0 a repeat may reach a gateway that knows only its own form.
        self._is_beside_0_3 = False

    async def checked(self, tasks: list[NewTask]) -> list[NewTask]:
        """The tasks, without fingerprints if the cluster takes none. Raises Problem."""
        if self._level < KEYED_IDS or self._is_beside_0_3:
            status = await self._broker.call(GATEWAY, GetCluster())
            versions = {MemberView(*member).version for member in status.members} - {""}
            self._level = max(self._level, status.level)
            self._is_beside_0_3 = versions > {"0.3.0"}
        if self._level >= KEYED_IDS:
            return tasks
        keyed = [task for task in tasks if task.terms.pop(FINGERPRINT, None)]
        for at in range(0, len(keyed), _READ_COUNT):
            await asyncio.gather(*map(self._compare, keyed[at : at + _READ_COUNT]))
        return tasks

    async def enqueue(self, caller: Caller, batch: Enqueue) -> BatchReply:
        """Raises as `Broker.call`."""

        async def send(tasks: list[NewTask], of_0_3: bool) -> list[Any]:
            tasks = [_with_form(task, of_0_3=of_0_3) for task in tasks]
            return list((await self._broker.call(caller, batch._replace(tasks=tasks))).answers)

        first = self._is_beside_0_3
        try:
            answers = await send(batch.tasks, first)
        except RequestRefused as error:  # an atomic batch is refused as a whole
            if not error.message.endswith(ANOTHER_BODY):
                raise
            return BatchReply(await send(batch.tasks, not first))
        refused = [
            at
            for at, (accepted, fields) in enumerate(answers)
            if not accepted and Refusal(*fields).message == ANOTHER_BODY
        ]
        if refused:
            again = await send([batch.tasks[at] for at in refused], not first)
            for at, answer in zip(refused, again, strict=True):
                answers[at] = answer
        return BatchReply(answers)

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
