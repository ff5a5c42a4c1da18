"""Holds queries that wait for a change, such as the end of a task, or a write to a key in a map.

If its wait expires first, a query is answered from the current state.
"""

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
# The most queries to answer in one iteration of the event loop. Thousands may await the same task.
ROUND_COUNT_MAX = 200


class ParkedQueries:
    """Parks queries, and answers each after the log entry that makes the awaited change."""

    def __init__(self, replica: ReplicaPort, clock: WaitClock) -> None:
        self._replica = replica
        self._clock = clock
        # The parked queries by subject. A subject is what a query waits for: a task id, a key in
        # the state, or a queue's name. Subjects of different kinds may happen to be equal. That is
        # harmless, because a query that is woken by mistake is parked again.
        self._waiters: dict[bytes, dict[Waiter, None]] = {}
        self._awaited: dict[Waiter, list[bytes]] = {}  # the subjects of each parked query
        self._due: deque[Waiter] = deque()  # the parked queries that can now be answered
        self.count = 0  # the number of parked queries
        self._answer: Answer
        self._read: Answer

    def bind(self, answer: Answer, read: Answer) -> None:
        """Sets the functions that answer queries.

        `answer` reads the local state directly. `read` first confirms that the state is up to date.
        """
        self._answer = answer
        self._read = read

    def query(self, session: Requester, tag: Tag) -> bool:
        """Parks a query if it has to wait. Returns False if the caller should answer it now.

        If too many queries are parked already, refuses the query and returns True.
        """
        arrival, request = tag
        command = request.command
        awaited = self._replica.machine.awaited(command)
        if not awaited:
            return False
        wait_ms = command.wait_ms
        if request.deadline_ms:
            wait_ms = min(wait_ms, request.deadline_ms)
        deadline = arrival + wait_ms / 1000
        if self._clock.full:
            text = "too many requests are waiting on this node"
            refusal = refuse(ErrorCode.TOO_MANY_REQUESTS, text, RETRY_AFTER_MS)
            session.deliver(tag, refusal)
            return True
        waiter = Waiter(session, tag, deadline, self._expire)
        self._awaited[waiter] = awaited
        for subject in awaited:
            self._waiters.setdefault(subject, {})[waiter] = None
        waiter.parked = True
        self.count += 1
        session.parked.add(waiter)
        self._clock.add(waiter)
        return True

    def awaits(self, task_id: bytes) -> bool:
        """Returns whether any query is waiting for this task."""
        return task_id in self._waiters

    def applied(self, applied: Applied) -> None:
        """Schedules answers for the queries whose subjects a log entry has changed."""
        if not self._waiters:
            return
        was_idle = not self._due
        # Sets are sorted to keep simulations deterministic. Their order differs between processes.
        queues_with_new_tasks = map(str.encode, sorted(applied.readied))
        for subject in (*applied.ended, *sorted(applied.written), *queues_with_new_tasks):
            # Remove the subject, so that later entries do not schedule the same queries again.
            self._due.extend(self._waiters.pop(subject, ()))
        if was_idle and self._due:
            self._clock.loop.call_soon(self._answer_due)

    def _answer_due(self) -> None:
        for _ in range(min(ROUND_COUNT_MAX, len(self._due))):
            waiter = self._due.popleft()
            if waiter.parked:
                self._unpark(waiter)
                # `_answer` parks the query again if a later entry has undone the awaited change.
                self._answer(waiter.session, waiter.tag)
        if self._due:
            self._clock.loop.call_soon(self._answer_due)

    def _expire(self, waiter: Waiter) -> None:
        """Answers a query whose wait has expired, by running it again without a wait."""
        self._unpark(waiter)
        arrival, request = waiter.tag
        command = request.command._replace(wait_ms=0)
        self._read(waiter.session, Tag(arrival, request._replace(command=command)))

    def drop(self, waiter: Waiter) -> None:
        """Ends a parked query whose client is no longer waiting."""
        self._unpark(waiter)
        waiter.session.deliver(waiter.tag, None)

    def refuse_all(self, refusal: Refusal, *, stale: bool) -> None:
        """Refuses the parked queries that need the leader.

        If `stale` is true, also refuses the queries that accept a stale answer.
        """
        for waiter in list(self._awaited):
            if not waiter.parked:
                continue
            # `command.stale` is true if the query accepts a stale answer, and so needs no leader.
            if stale or not waiter.tag.request.command.stale:
                self._unpark(waiter)
                waiter.session.deliver(waiter.tag, refusal)

    def _unpark(self, waiter: Waiter) -> None:
        self._clock.remove(waiter)
        waiter.parked = False
        self.count -= 1
        for subject in self._awaited.pop(waiter):
            waiters = self._waiters.get(subject, {})
            waiters.pop(waiter, None)
            if not waiters:
                self._waiters.pop(subject, None)
        waiter.session.parked.discard(waiter)
