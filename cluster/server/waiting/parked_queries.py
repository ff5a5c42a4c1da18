"""Queries that wait for their task to end, for its output, or for a key of a map. If the wait ends
first, they are answered with the state as it is then."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from cluster.server.requests.replica import ReplicaPort
from cluster.server.requests.requester import Requester, Tag
from cluster.server.waiting.wait_clock import WaitClock, Waiter
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.machine import Applied

# Answers a read of a session.
Answer = Callable[[Requester, Tag], None]

RETRY_AFTER_MS = 1_000
# Queries that are answered in one round of the loop. Thousands may wait for the same task.
ROUND_COUNT_MAX = 200


class ParkedQueries:
    """Parks queries by what they wait for, and answers them after the entry that brings it."""

    def __init__(self, replica: ReplicaPort, clock: WaitClock) -> None:
        self._replica = replica
        self._clock = clock
        # By what they wait for: the id of a task, a key of the state, or a queue that gets a ready
        # task. If one is ever taken for another, a query is looked at once too often.
        self._waiters: dict[bytes, dict[Waiter, None]] = {}
        self._awaited: dict[Waiter, list[bytes]] = {}
        self._due: deque[Waiter] = deque()  # their answers are there; they are still parked
        self.count = 0
        self._answer: Answer
        self._read: Answer

    def bind(self, answer: Answer, read: Answer) -> None:
        """`answer` reads the applied state. `read` does so after a read barrier."""
        self._answer, self._read = answer, read

    def query(self, session: Requester, tag: Tag) -> bool:
        """Parks a query if it has to wait. False if it can be answered at once."""
        arrival, request = tag
        command = request.command
        awaited = self._replica.machine.awaited(command)
        if not awaited:
            return False
        wait_ms = min(command.wait_ms, request.deadline_ms or command.wait_ms)
        deadline = arrival + wait_ms / 1000
        if self._clock.full:
            text = "too many requests are waiting on this node"
            refusal = refuse(ErrorCode.TOO_MANY_REQUESTS, text, RETRY_AFTER_MS)
            session.deliver(tag, refusal)
            return True
        waiter = Waiter(session, tag, deadline, self._expire)
        self._awaited[waiter] = awaited
        for one in awaited:
            self._waiters.setdefault(one, {})[waiter] = None
        waiter.parked = True
        self.count += 1
        session.parked.add(waiter)
        self._clock.add(waiter)
        return True

    def awaits(self, task_id: bytes) -> bool:
        """Whether a query waits for this task."""
        return task_id in self._waiters

    def applied(self, applied: Applied) -> None:
        """An entry was applied: answers the queries of tasks that it ended and keys it wrote."""
        if not self._waiters:
            return
        was_idle = not self._due
        # Sorted: the order of a set differs between processes, and a simulation must repeat.
        readied = map(str.encode, sorted(applied.readied))
        for one in (*applied.ended, *sorted(applied.written), *readied):
            # Taken out, or each further entry would add them again while they wait for their turn.
            self._due.extend(self._waiters.pop(one, ()))
        if was_idle and self._due:
            self._clock.loop.call_soon(self._answer_due)

    def _answer_due(self) -> None:
        for _ in range(min(ROUND_COUNT_MAX, len(self._due))):
            waiter = self._due.popleft()
            if waiter.parked:
                self._unpark(waiter)
                # If the task was redriven or the key deleted since, the query is parked again.
                self._answer(waiter.session, waiter.tag)
        if self._due:
            self._clock.loop.call_soon(self._answer_due)

    def _expire(self, waiter: Waiter) -> None:
        """The wait ended: reads the state, as a query without a wait."""
        self._unpark(waiter)
        arrival, request = waiter.tag
        command = request.command._replace(wait_ms=0)
        self._read(waiter.session, Tag(arrival, request._replace(command=command)))

    def drop(self, waiter: Waiter) -> None:
        """The connection was lost."""
        self._unpark(waiter)
        waiter.session.deliver(waiter.tag, None)

    def refuse_all(self, refusal: Refusal, *, stale: bool) -> None:
        """Refuses every parked query. Those that accept a stale answer only if `stale` is set."""
        for waiter in list(self._awaited):
            if waiter.parked and (stale or not waiter.tag.request.command.stale):
                self._unpark(waiter)
                waiter.session.deliver(waiter.tag, refusal)

    def _unpark(self, waiter: Waiter) -> None:
        self._clock.remove(waiter)
        waiter.parked = False
        self.count -= 1
        for one in self._awaited.pop(waiter):
            waiters = self._waiters.get(one, {})
            waiters.pop(waiter, None)
            if not waiters:
                self._waiters.pop(one, None)
        waiter.session.parked.discard(waiter)
