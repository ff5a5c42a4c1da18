"""Admits large commands to the Raft log in round-robin order, so that small ones stay fast.

The log is first in, first out, so a single submit waits for everything that entered before it. Each
node therefore allows only a few batches to be in progress. Further batches wait here, where small
commands of other connections can overtake them. The commands of one connection keep their order,
except that reads, claims and heartbeats never wait here.

The commands of workers have a *pool* of capacity of their own, so that outcomes do not wait for the
batches of producers. That pool also has the other commands on a worker's connection, because its
outcomes would wait behind them.

The *weight* of a command estimates its work. One unit is the work of applying one task. The first
task of a command is not counted, so a small command on a single task has weight 0. `ENTRY_WEIGHT`
is the weight of a full log entry.
"""

import asyncio
from collections import deque
from typing import Final

from cluster.server.requests.account import Account
from cluster.server.requests.replica import ReplicaPort
from cluster.server.requests.requester import Handler, Requester, Tag
from taskq.commands import ExtendLease, Heartbeat
from taskq.errors import ErrorCode, refuse
from taskq.limits import DEADLINE_MS_DEFAULT, ENTRY_WEIGHT, SIZE_PER_WEIGHT
from taskq.protocol.codec import Request
from taskq.registry import Role

# The weight that each connection may have in progress without waiting for a turn.
OWN_WEIGHT: Final = 64
# The additional weight that all connections share: two full batches, so that one can be written
# while the other is applied. A command of any weight may start while any shared weight is free.
SHARED_WEIGHT: Final = 2 * ENTRY_WEIGHT

_KEEPING_LEASES: Final = (Heartbeat, ExtendLease)


class _Pool:
    """The capacity for one kind of command, and the sessions that wait for it."""

    def __init__(self) -> None:
        self.shared = 0  # the part of `SHARED_WEIGHT` that is in use
        self.sessions: deque[Requester] = deque()  # the first one has the next turn
        self._weights: dict[Account, int] = {}  # the weight that each connection has in progress

    def is_within_own_weight(self, account: Account, weight: int) -> bool:
        """Returns whether a command of this weight needs none of the shared capacity."""
        return self._weights.get(account, 0) + weight <= OWN_WEIGHT

    def add_weight(self, account: Account, weight: int) -> None:
        """Adds weight to an account. Any part above `OWN_WEIGHT` uses the shared capacity."""
        before = self._weights.pop(account, 0)
        after = before + weight
        if after:
            self._weights[account] = after
        self.shared += max(after - OWN_WEIGHT, 0) - max(before - OWN_WEIGHT, 0)


class Admission:
    """Decides when the commands of this node's clients start, on leaders and followers alike."""

    def __init__(self, loop: asyncio.AbstractEventLoop, replica: ReplicaPort) -> None:
        self._loop = loop
        self._replica = replica
        self._worker_pool = _Pool()
        self._general_pool = _Pool()
        # Each session's waiting commands, with their weights. The session waits in the pool of its
        # first command.
        self._queues: dict[Requester, deque[tuple[Tag, int, Handler]]] = {}
        self._scheduled = False  # whether a call of `_next_turns` is pending
        replica.on_leader(lambda _: self._wake())

    def admit(self, session: Requester, tag: Tag, handler: Handler) -> None:
        """Passes a new command to `handler`, either now or in the session's next turn."""
        request = tag.request
        if request.message.may_wait or type(request.command) in _KEEPING_LEASES:
            # Claims are exempt, because they would occupy capacity while they wait for a task.
            handler(session, tag)
            return
        weight = _weight_of(request)
        if session in self._queues:
            self._queues[session].append((tag, weight, handler))
            return
        if not weight:
            handler(session, tag)
            return
        pool = self._pool_of(session, request)
        is_shared_free = not pool.sessions and self._has_capacity(pool)
        if is_shared_free or pool.is_within_own_weight(session.account, weight):
            self._start(session, tag, weight, handler)
        else:
            self._queues[session] = deque([(tag, weight, handler)])
            pool.sessions.append(session)

    def holds(self, session: Requester) -> bool:
        """Returns whether any command of the session is waiting for a turn."""
        return session in self._queues

    def end(self, account: Account, request: Request) -> None:
        """Releases the weight of a request that was answered."""
        charge = account.weights.pop(request.request_id, None)
        if charge is not None:
            pool, weight = charge
            pool.add_weight(account, -weight)
            self._wake()

    def _pool_of(self, session: Requester, request: Request) -> _Pool:
        is_work = request.message.role is Role.WORKER or len(session.workers) > 0
        return self._worker_pool if is_work else self._general_pool

    def _wake(self) -> None:
        """Schedules the next turns, if a session is waiting and its pool has capacity."""
        if self._scheduled or not self._queues:
            return
        if self._has_turn(self._worker_pool) or self._has_turn(self._general_pool):
            self._scheduled = True
            self._loop.call_soon(self._next_turns)

    def _has_turn(self, pool: _Pool) -> bool:
        return len(pool.sessions) > 0 and self._has_capacity(pool)

    def _has_capacity(self, pool: _Pool) -> bool:
        """Returns whether another large command may start.

        While there is no leader, all commands may start. They then wait in `Forwarding`, which
        refuses them at their deadline.
        """
        return pool.shared < SHARED_WEIGHT or not self._replica.leader

    def _next_turns(self) -> None:
        self._scheduled = False
        try:
            for pool in (self._worker_pool, self._general_pool):
                if self._has_turn(pool):
                    self._take_turn(pool.sessions.popleft())
        finally:
            self._wake()

    def _take_turn(self, session: Requester) -> None:
        """Starts about one log entry's worth of a session's commands."""
        commands = self._queues.pop(session)
        capacity = ENTRY_WEIGHT
        try:
            while commands and capacity > 0:
                tag, weight, handler = commands.popleft()
                capacity -= weight or 1  # commands of weight 0 also use up the turn
                waited_secs = self._loop.time() - tag.arrival
                if not session.wants(tag):
                    session.answer(tag, None)  # the client has stopped waiting
                elif waited_secs * 1000 > (tag.request.deadline_ms or DEADLINE_MS_DEFAULT):
                    text = f"{tag.request.message.name} waited {waited_secs:.1f} s for its turn"
                    session.answer(tag, refuse(ErrorCode.DEADLINE_EXCEEDED, text))
                else:
                    self._start(session, tag, weight, handler)
        finally:
            if commands:
                self._queues[session] = commands
                next_tag, _weight, _handler = commands[0]
                self._pool_of(session, next_tag.request).sessions.append(session)

    def _start(self, session: Requester, tag: Tag, weight: int, handler: Handler) -> None:
        """Charges a command's weight to the session until `end`, and calls the handler."""
        account = session.account
        request_id = tag.request.request_id
        # A client may reuse the id of an unanswered request. Their weights are then added up.
        pool, earlier_weight = account.weights.get(
            request_id, (self._pool_of(session, tag.request), 0)
        )
        account.weights[request_id] = (pool, earlier_weight + weight)
        pool.add_weight(account, weight)
        handler(session, tag)


def _weight_of(request: Request) -> int:
    """Returns the weight of a request, based on its number of tasks and its size.

    The first task is free, because `Quota` already limits the number of requests.
    """
    # A batch message has a function that counts its tasks. Any other message has a constant.
    constant_or_function = request.message.weight
    count: int = (
        1 if isinstance(constant_or_function, int) else constant_or_function(request.command)
    )
    return count - 1 + request.size // SIZE_PER_WEIGHT
