"""Lets large commands into the log in turns, connection by connection.

The log is first in, first out, so a single submit waits for everything that entered before it.
Each node therefore keeps only a few batches of its clients under way. The others wait here, where
small commands of other connections pass them. The commands of one connection keep their order,
except that claims and reads never wait here.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

from cluster.server.requests.account import Account
from cluster.server.requests.replica import ReplicaPort
from cluster.server.requests.requester import Handler, Requester, Tag
from taskq.errors import ErrorCode, refuse
from taskq.limits import DEADLINE_MS_DEFAULT, ENTRY_WEIGHT, KIB
from taskq.protocol.codec import Request

# The weight that each connection may have under way without waiting for a turn.
OWN_WEIGHT: Final = 64
# What all connections share beyond that; the last command may exceed it. It admits two full
# batches, so that one is written while the other is applied.
SHARED_WEIGHT: Final = 2 * ENTRY_WEIGHT
# To send and write this many bytes takes about as long as to apply one task.
_SIZE_PER_WEIGHT: Final = 8 * KIB


class Admission:
    """Starts the commands of this node's clients, whether it leads or forwards them."""

    def __init__(self, loop: asyncio.AbstractEventLoop, replica: ReplicaPort) -> None:
        self._loop = loop
        self._replica = replica
        self._shared = 0  # the weight under way beyond each connection's own
        # Waiting commands with their weights. The first session has the next turn.
        self._lines: dict[Requester, deque[tuple[Tag, int, Handler]]] = {}
        self._scheduled = False
        replica.on_leader(lambda _: self._wake())

    def come(self, session: Requester, tag: Tag, handler: Handler) -> None:
        """Calls `handler` now, or in the session's turn."""
        if tag.request.message.may_wait:  # a claim would keep its room for as long as it waits
            handler(session, tag)
            return
        weight = _weight_of(tag.request)
        if session in self._lines:
            self._lines[session].append((tag, weight, handler))
        elif not weight:
            handler(session, tag)
        elif session.account.weight + weight <= OWN_WEIGHT or (
            not self._lines and self._has_room()
        ):
            self._start(session, tag, weight, handler)
        else:
            self._lines[session] = deque([(tag, weight, handler)])

    def holds(self, session: Requester) -> bool:
        """Whether commands of the session wait for a turn."""
        return session in self._lines

    def end(self, account: Account, request: Request) -> None:
        """A request was answered."""
        self._count(account, -account.weights.pop(request.request_id, 0))
        self._wake()

    def _wake(self) -> None:
        """Gives the next session its turn in the next round of the loop, if there is room."""
        if self._lines and not self._scheduled and self._has_room():
            self._scheduled = True
            self._loop.call_soon(self._next_turn)

    def _has_room(self) -> bool:
        """Without a leader, commands wait in `Forwarding`, which refuses them at their deadline."""
        return self._shared < SHARED_WEIGHT or not self._replica.leader

    def _next_turn(self) -> None:
        self._scheduled = False
        session = next(iter(self._lines))
        line, room = self._lines.pop(session), ENTRY_WEIGHT
        try:
            while line and room > 0:
                tag, weight, handler = line.popleft()
                room -= weight or 1
                waited_secs = self._loop.time() - tag.arrival
                if not session.wants(tag):
                    session.answer(tag, None)
                elif waited_secs * 1000 > (tag.request.deadline_ms or DEADLINE_MS_DEFAULT):
                    text = f"{tag.request.message.name} waited {waited_secs:.1f} s for its turn"
                    session.answer(tag, refuse(ErrorCode.DEADLINE_EXCEEDED, text))
                else:
                    self._start(session, tag, weight, handler)
        finally:
            if line:
                self._lines[session] = line
            self._wake()

    def _start(self, session: Requester, tag: Tag, weight: int, handler: Handler) -> None:
        account, request_id = session.account, tag.request.request_id
        account.weights[request_id] = account.weights.get(request_id, 0) + weight
        self._count(account, weight)
        handler(session, tag)

    def _count(self, account: Account, weight: int) -> None:
        self._shared += max(account.weight + weight, OWN_WEIGHT) - max(account.weight, OWN_WEIGHT)
        account.weight += weight


def _weight_of(request: Request) -> int:
    """The work that a request carries beyond one task. The quota bounds the number of requests."""
    weight = request.message.weight
    count: int = 1 if isinstance(weight, int) else weight(request.command)
    return count - 1 + request.size // _SIZE_PER_WEIGHT
