"""Claims of workers that have not registered: a script that asks for a task and ends it.

The protocol wants a worker that numbers its claims, so the gateway registers one for each script.
A worker has one claim at a time. A script does not say who it is, so it is recognised:

1. by its connection;
2. else it is taken for an earlier script with the same key, host and queue whose last task is
   no longer running.

The leases of such a worker end by their own time alone. The cluster forgets it soon after its last
task and claim (`taskq/machine/live/worker.py`).
"""

from __future__ import annotations

import asyncio
import os
from collections import OrderedDict
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

from cluster.gateway.upstream.broker import GATEWAY, TIMEOUT_SECS, Broker, Caller
from cluster.gateway.upstream.memory import Reservation
from taskq.commands import ClaimTask, QueryStatus, RegisterWorker
from taskq.errors import ErrorCode, NotFound, RequestRefused, TaskqError
from taskq.limits import (
    CLAIMS_REMEMBERED_MAX,
    HEARTBEAT_INTERVAL_MS_DEFAULT,
    SCRIPT_INTERVAL_MS,
    SCRIPT_NAME_PREFIX,
)
from taskq.results import Claimed, TaskState

# A worker is registered again so often while it claims. Seconds.
RENEW_SECS = HEARTBEAT_INTERVAL_MS_DEFAULT / 1000
# Workers between two claims that are remembered. The one that was not used for longest goes first.
IDLE_COUNT_MAX = 10_000
# Of one key, host and queue. Beyond them, scripts share workers.
ALIKE_COUNT_MAX = 200
# Of those, how many are looked at for a claim on a new connection.
LOOK_COUNT_MAX = 3


class _ScriptKind(NamedTuple):
    """What scripts have in common that can be taken for each other."""

    key: str | None
    host: str
    queue: str


class _ScriptWorker:
    """What a script is to the node."""

    def __init__(self, kind: _ScriptKind, caller: Caller) -> None:
        self.id = os.urandom(16)
        self.kind = kind
        self.caller = caller
        self.last_number = 0
        self.last_task: tuple[bytes, int] | None = None  # id and token
        self.registered_at = float("-inf")
        self._abandoned = 0  # a claim whose answer the broker may still ask for, to release it
        self._abandoned_until = float("-inf")

    def numbered(self, command: ClaimTask) -> ClaimTask:
        """The command as this worker's next claim."""
        number = lowest = self.last_number = self.last_number + 1
        if asyncio.get_running_loop().time() < self._abandoned_until:
            lowest = max(self._abandoned, number - CLAIMS_REMEMBERED_MAX // 2)
        return command._replace(worker_id=self.id, claim_number=number, lowest_unanswered=lowest)

    def abandon(self, command: ClaimTask) -> None:
        """The script has hung up. The cluster is to remember the claim for a while."""
        self._abandoned = command.lowest_unanswered
        self._abandoned_until = asyncio.get_running_loop().time() + TIMEOUT_SECS


class Claims:
    """The workers that stand in for scripts. Lists of workers show them as `rest@node_id`."""

    def __init__(self, broker: Broker, node_id: str) -> None:
        self._broker = broker
        self._name = SCRIPT_NAME_PREFIX + node_id
        # Workers without a claim under way, those that were not used for longest first.
        self._idle: OrderedDict[_ScriptWorker, None] = OrderedDict()
        self._alike: dict[_ScriptKind, OrderedDict[_ScriptWorker, None]] = {}
        self._by_connection: dict[Caller, _ScriptWorker] = {}

    async def claim(self, caller: Caller, command: ClaimTask, room: Reservation) -> Claimed:
        """The answer to a claim, in which worker and numbers are put in."""
        host = caller.address.rpartition(":")[0]
        kind = _ScriptKind(self._broker.key_of(caller), host, command.queues[0])
        worker = await self._take(kind, caller) or _ScriptWorker(kind, caller)
        worker.kind, worker.caller = kind, caller
        command = worker.numbered(command)
        is_kept = True
        try:
            reply = await self._claim(worker, command, room)
        except asyncio.CancelledError:
            worker.abandon(command)
            raise
        except RequestRefused as error:
            # A script that was stopped may be started again. A wrong key leaves nothing here.
            is_kept = error.code not in (ErrorCode.WORKER_STOPPING, ErrorCode.UNAUTHENTICATED)
            raise
        finally:
            if is_kept:
                self._put_back(worker)
        if reply.tasks:
            worker.last_task = reply.tasks[-1].task_id, reply.tasks[-1].token
        return reply

    async def _claim(self, worker: _ScriptWorker, command: ClaimTask, room: Reservation) -> Claimed:
        loop = asyncio.get_running_loop()
        if loop.time() - worker.registered_at >= RENEW_SECS:
            await self._register(worker)
        renewing = loop.create_task(self._renew(worker)) if command.wait_ms else None
        try:
            reply: Claimed = await self._broker.call(worker.caller, command, room=room)
            return reply
        finally:
            if renewing is not None:
                renewing.cancel()

    async def _register(self, worker: _ScriptWorker) -> None:
        began = asyncio.get_running_loop().time()
        registration = RegisterWorker(worker.id, self._name, 1, SCRIPT_INTERVAL_MS)
        await self._broker.call(worker.caller, registration)
        worker.registered_at = began

    async def _renew(self, worker: _ScriptWorker) -> None:
        """A claim that waits is no sign of life to the cluster."""
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(max(1.0, worker.registered_at + RENEW_SECS - loop.time()))
            with suppress(TaskqError):  # the claim meets the same error
                await self._register(worker)

    # --- which worker -----------------------------------------------------------------------------

    async def _take(self, kind: _ScriptKind, caller: Caller) -> _ScriptWorker | None:
        """The worker that this script has been before, if there is one."""
        worker = self._by_connection.get(caller)
        if worker is not None:
            return self._remove(worker)
        for worker in list(islice(self._alike.get(kind, ()), LOOK_COUNT_MAX)):
            is_busy = await self._is_busy(worker)
            alike = self._alike.get(kind, OrderedDict())
            if worker not in alike:
                continue  # another claim has taken it meanwhile
            if not is_busy or len(alike) >= ALIKE_COUNT_MAX:
                return self._remove(worker)
            alike.move_to_end(worker)
        return None

    async def _is_busy(self, worker: _ScriptWorker) -> bool:
        """The node is asked, because the run may have been ended through another gateway."""
        if worker.last_task is None:
            return False
        task_id, token = worker.last_task
        try:
            task = await self._broker.call(GATEWAY, QueryStatus(task_id, 0, False, True))
        except NotFound:
            return False
        return bool(task.token < token or (task.state, task.token) == (TaskState.LEASED, token))

    def _put_back(self, worker: _ScriptWorker) -> None:
        self._idle[worker] = None
        self._alike.setdefault(worker.kind, OrderedDict())[worker] = None
        if not worker.caller.address.endswith(":0"):  # proxies do not tell the port
            self._by_connection[worker.caller] = worker
        if len(self._idle) > IDLE_COUNT_MAX:
            self._remove(next(iter(self._idle)))

    def _remove(self, worker: _ScriptWorker) -> _ScriptWorker:
        del self._idle[worker], self._alike[worker.kind][worker]
        if not self._alike[worker.kind]:
            del self._alike[worker.kind]
        if self._by_connection.get(worker.caller) is worker:
            del self._by_connection[worker.caller]
        return worker
