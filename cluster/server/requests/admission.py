"""Admits large commands to the Raft log in round-robin order, so that small ones stay fast.

The log is first in, first out, so a single submit waits for everything that entered before it. Each
node therefore allows only a few batches to be in progress. Further batches wait here, where small
commands of other connections can overtake them. The commands of one connection keep their order,
except that reads and *claims* (workers' requests for tasks) never wait here.

The *weight* of a command estimates its work. One unit is the work of applying one task. The first
task of a command is not counted, so a small command on a single task has weight 0. `ENTRY_WEIGHT`
is the weight of a full log entry.

A `Tag` holds a request and its arrival time. It is passed back to the session with the answer.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

from cluster.server.requests.account import Account
from cluster.server.requests.replica import ReplicaPort
from cluster.server.requests.requester import Handler, Requester, Tag
from taskq.errors import ErrorCode, refuse
from taskq.limits import DEADLINE_MS_DEFAULT, ENTRY_WEIGHT, SIZE_PER_WEIGHT
from taskq.protocol.codec import Request

# The weight that each connection may have in progress without waiting for a turn.
OWN_WEIGHT: Final = 64
# The additional weight that all connections share: two full batches, so that one can be written
# while the other is applied. A command of any weight may start while any shared weight is free.
SHARED_WEIGHT: Final = 2 * ENTRY_WEIGHT


class Admission:
    """Decides when the commands of this node's clients start, on leaders and followers alike."""

    def __init__(self, loop: asyncio.AbstractEventLoop, replica: ReplicaPort) -> None:
        self._loop = loop
        self._replica = replica
        self._shared = 0  # the part of `SHARED_WEIGHT` that is in use
        # Waiting commands with their weights. The first session has the next turn.
        self._queues: dict[Requester, deque[tuple[Tag, int, Handler]]] = {}
        self._scheduled = False  # whether a call of `_next_turn` is pending
        replica.on_leader(lambda _: self._wake())

    def admit(self, session: Requester, tag: Tag, handler: Handler) -> None:
        """Passes a new command to `handler`, either now or in the session's next turn."""
        if tag.request.message.may_wait:
            # Claims are exempt, because they would occupy capacity while they wait for a task.
            handler(session, tag)
            return
        weight = _weight_of(tag.request)
        if session in self._queues:
            self._queues[session].append((tag, weight, handler))
        elif not weight:
            handler(session, tag)
        elif session.account.weight + weight <= OWN_WEIGHT:
            self._start(session, tag, weight, handler)
        elif not self._queues and self._has_capacity():
            # The command needs shared capacity, and no other session is waiting for that.
            self._start(session, tag, weight, handler)
        else:
            self._queues[session] = deque([(tag, weight, handler)])

    def holds(self, session: Requester) -> bool:
        """Returns whether any command of the session is waiting for a turn."""
        return session in self._queues

    def end(self, account: Account, request: Request) -> None:
        """Releases the weight of a request that was answered."""
        weight = account.weights.pop(request.request_id, 0)
        self._add_weight(account, -weight)
        self._wake()

    def _wake(self) -> None:
        """Schedules the next turn, if a session is waiting and there is capacity."""
        if self._queues and not self._scheduled and self._has_capacity():
            self._scheduled = True
            self._loop.call_soon(self._next_turn)

    def _has_capacity(self) -> bool:
        """Returns whether another large command may start.

        While there is no leader, all commands may start. They then wait in `Forwarding`, which
        refuses them at their deadline.
        """
        return self._shared < SHARED_WEIGHT or not self._replica.leader

    def _next_turn(self) -> None:
        """Starts about one log entry's worth of the first waiting session's commands."""
        self._scheduled = False
        session = next(iter(self._queues))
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
            self._wake()

    def _start(self, session: Requester, tag: Tag, weight: int, handler: Handler) -> None:
        """Charges a command's weight to the session until `end`, and calls the handler."""
        account = session.account
        request_id = tag.request.request_id
        account.weights[request_id] = account.weights.get(request_id, 0) + weight
        self._add_weight(account, weight)
        handler(session, tag)

    def _add_weight(self, account: Account, weight: int) -> None:
        """Adds weight to an account. Any part above `OWN_WEIGHT` uses the shared capacity."""
        shared_before = max(account.weight - OWN_WEIGHT, 0)
        account.weight += weight
        shared_after = max(account.weight - OWN_WEIGHT, 0)
        self._shared += shared_after - shared_before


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
