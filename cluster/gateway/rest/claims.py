"""Lets a script claim tasks over REST without registering as a worker.

The node's protocol requires a registered worker that numbers its claims. The gateway therefore
registers a stand-in worker for each script. A stand-in has one claim in progress at a time. Scripts
do not identify themselves, so the gateway chooses the stand-in in this order:

1. The stand-in that was last used on the same connection.
2. A stand-in with the same API key, host and queue, whose last task is no longer running.
3. A new stand-in.

A claimed task is leased to its worker for a limited time. A stand-in sends no heartbeats, so its
leases are not renewed automatically. The cluster forgets a stand-in soon after its last task and
its last claim have ended (see `taskq/machine/live/worker.py`).
"""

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

# How often a stand-in renews its registration while it is claiming.
RENEW_SECS = HEARTBEAT_INTERVAL_MS_DEFAULT / 1000
# How many idle stand-ins are remembered. Idle means that no claim is in progress. The least
# recently used stand-in is forgotten first.
IDLE_COUNT_MAX = 10_000
# Once this many idle stand-ins have the same key, host and queue, no more are created. An existing
# stand-in is reused instead, even if its last task is still running.
SAME_KIND_COUNT_MAX = 200
# How many matching stand-ins are examined for a claim on a new connection.
CANDIDATE_COUNT_MAX = 3


class _ScriptKind(NamedTuple):
    """The properties that scripts must share in order to reuse each other's stand-ins."""

    key: str | None
    host: str
    queue: str


class _ScriptWorker:
    """A stand-in worker, which represents a script towards the node."""

    def __init__(self, kind: _ScriptKind, caller: Caller) -> None:
        self.id = os.urandom(16)
        self.kind = kind
        self.caller = caller
        self.last_number = 0  # the number of the latest claim
        self.last_task: tuple[bytes, int] | None = None  # the task's id and its lease's token
        self.registered_at = float("-inf")
        # A claim is abandoned if the script disconnects before the reply.
        self._oldest_abandoned_number = 0
        self._keep_abandoned_until = float("-inf")  # the cluster must remember the claim until then

    def numbered(self, command: ClaimTask) -> ClaimTask:
        """Returns the claim with this worker's id and its next claim number filled in."""
        self.last_number += 1
        number = self.last_number
        lowest = number  # the cluster may forget all claims below this number
        if asyncio.get_running_loop().time() < self._keep_abandoned_until:
            # The cluster refuses new claims once it has to remember `CLAIMS_REMEMBERED_MAX` claims.
            # Stay within half of that limit, even if the abandoned claim is then forgotten.
            lowest_allowed = number - CLAIMS_REMEMBERED_MAX // 2
            lowest = max(self._oldest_abandoned_number, lowest_allowed)
        return command._replace(worker_id=self.id, claim_number=number, lowest_unanswered=lowest)

    def abandon(self, command: ClaimTask) -> None:
        """Records that the script disconnected during a claim.

        The cluster must remember the claim for a while, because the gateway may still need the
        reply in order to release the claimed tasks.
        """
        self._oldest_abandoned_number = command.lowest_unanswered
        self._keep_abandoned_until = asyncio.get_running_loop().time() + TIMEOUT_SECS


class Claims:
    """Manages the stand-in workers of one gateway.

    Lists of workers show them as `rest@NODE_ID`.
    """

    def __init__(self, broker: Broker, node_id: str) -> None:
        self._broker = broker
        self._name = SCRIPT_NAME_PREFIX + node_id
        # The stand-ins without a claim in progress, least recently used first.
        self._idle: OrderedDict[_ScriptWorker, None] = OrderedDict()
        # The same stand-ins, indexed by kind and by connection.
        self._by_kind: dict[_ScriptKind, OrderedDict[_ScriptWorker, None]] = {}
        self._by_connection: dict[Caller, _ScriptWorker] = {}

    async def claim(self, caller: Caller, command: ClaimTask, reservation: Reservation) -> Claimed:
        """Sends a script's claim in the name of a stand-in worker, and returns the reply."""
        host = caller.address.rpartition(":")[0]
        kind = _ScriptKind(self._broker.key_of(caller), host, command.queues[0])
        worker = await self._take(kind, caller) or _ScriptWorker(kind, caller)
        self._broker.stand_ins[worker.id] = worker
        worker.kind = kind
        worker.caller = caller
        command = worker.numbered(command)
        keeps_stand_in = True
        try:
            reply = await self._claim(worker, command, reservation)
        except asyncio.CancelledError:
            worker.abandon(command)
            raise
        except RequestRefused as error:
            # Drop a stand-in that an operator has stopped, so that a restarted script can claim
            # again. Also drop the stand-in of an invalid API key, to save memory.
            keeps_stand_in = error.code not in (
                ErrorCode.WORKER_STOPPING,
                ErrorCode.UNAUTHENTICATED,
            )
            raise
        finally:
            if keeps_stand_in:
                self._put_back(worker)
        if reply.tasks:
            worker.last_task = reply.tasks[-1].task_id, reply.tasks[-1].token
        return reply

    async def _claim(
        self, worker: _ScriptWorker, command: ClaimTask, reservation: Reservation
    ) -> Claimed:
        loop = asyncio.get_running_loop()
        if loop.time() - worker.registered_at >= RENEW_SECS:
            await self._register(worker)
        renewing = loop.create_task(self._renew(worker)) if command.wait_ms else None
        try:
            reply: Claimed = await self._broker.call(
                worker.caller, command, reservation=reservation
            )
            return reply
        finally:
            if renewing is not None:
                renewing.cancel()

    async def _register(self, worker: _ScriptWorker) -> None:
        began = asyncio.get_running_loop().time()
        registration = RegisterWorker(
            worker.id, self._name, concurrency=1, heartbeat_interval_ms=SCRIPT_INTERVAL_MS
        )
        await self._broker.call(worker.caller, registration)
        worker.registered_at = began

    async def _renew(self, worker: _ScriptWorker) -> None:
        """Keeps the stand-in registered while its claim waits for a task.

        The cluster does not count a waiting claim as a sign that the worker is alive.
        """
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(max(1.0, worker.registered_at + RENEW_SECS - loop.time()))
            with suppress(TaskqError):  # the claim itself will report the same error
                await self._register(worker)

    # --- choosing a stand-in ----------------------------------------------------------------------

    async def _take(self, kind: _ScriptKind, caller: Caller) -> _ScriptWorker | None:
        """Removes and returns an idle stand-in that the script can reuse, if there is one."""
        worker = self._by_connection.get(caller)
        if worker is not None:
            return self._remove(worker)
        for worker in list(islice(self._by_kind.get(kind, ()), CANDIDATE_COUNT_MAX)):
            is_busy = await self._is_busy(worker)
            same_kind = self._by_kind.get(kind, OrderedDict())
            if worker not in same_kind:
                continue  # another claim has taken it meanwhile
            if not is_busy or len(same_kind) >= SAME_KIND_COUNT_MAX:
                return self._remove(worker)
            same_kind.move_to_end(worker)  # the next claim examines other candidates first
        return None

    async def _is_busy(self, worker: _ScriptWorker) -> bool:
        """Returns whether the stand-in's last task is still running.

        This queries the node, because the task may have been finished through another gateway.
        """
        if worker.last_task is None:
            return False
        task_id, token = worker.last_task
        try:
            query = QueryStatus(task_id, with_result=False, stale=True)
            task = await self._broker.call(GATEWAY, query)
        except NotFound:
            return False
        # Tokens increase with each claim. A lower token means that this node has not applied the
        # stand-in's claim yet.
        is_node_behind = task.token < token
        is_still_leased = task.state == TaskState.LEASED and task.token == token
        return bool(is_node_behind or is_still_leased)

    def _put_back(self, worker: _ScriptWorker) -> None:
        """Makes a stand-in available for the next claim."""
        self._idle[worker] = None
        self._by_kind.setdefault(worker.kind, OrderedDict())[worker] = None
        # Behind a proxy the port may be unknown (0), so the address identifies no connection.
        if not worker.caller.address.endswith(":0"):
            self._by_connection[worker.caller] = worker
        if len(self._idle) > IDLE_COUNT_MAX:
            self._remove(next(iter(self._idle)))

    def _remove(self, worker: _ScriptWorker) -> _ScriptWorker:
        del self._idle[worker]
        del self._by_kind[worker.kind][worker]
        if not self._by_kind[worker.kind]:
            del self._by_kind[worker.kind]
        if self._by_connection.get(worker.caller) is worker:
            del self._by_connection[worker.caller]
        return worker
