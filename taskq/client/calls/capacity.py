"""Paces the retries of submits that wait for room in a full queue.

Each attempt costs the cluster work, even if it is refused. So a client retries only a small
*sample* of its waiting submits after each pause. Each accepted submit lets two more follow at once,
so the pace grows quickly when there is room. Submits that wait for the same room form a *group*.

A submit's *weight* is 1, plus 1 for each `SIZE_PER_WEIGHT` bytes of its payload.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Final

from taskq.commands import SubmitTask, SubmitTasks
from taskq.limits import BATCH_COUNT_MAX, SIZE_PER_WEIGHT
from taskq.messages.flow import Enqueue, NewTask

# The weight that is retried after a pause: this many small tasks, or about 1 MiB.
SAMPLE_WEIGHT: Final = 128
# The sample of a batch grows up to this weight, which bounds the tasks that are sent in vain.
SAMPLE_WEIGHT_MAX: Final = BATCH_COUNT_MAX

# (queue, lane, whether the task is delayed). Each of these has limits of its own.
Group = tuple[str, str, bool]
# The group and the task name of separate requests that take turns.
LineKey = tuple[Group, str]
# The line and the weight of a request.
Share = tuple[LineKey, int]


def group_of(task: Any) -> Group:
    """Returns the group of a `SubmitTask` or a `NewTask`."""
    lane = task.terms.get("lane", "") if type(task) is NewTask else ""
    return task.queue, lane, bool(task.delay_ms or task.run_at_wall_ms)


def weight_of(task: Any) -> int:
    """Returns the weight of a `SubmitTask` or a `NewTask`."""
    return 1 + len(task.payload) // SIZE_PER_WEIGHT


class Sampler:
    """Chooses which of a batch's refused submits to send next.

    `tasks` has each submit with its position. A group's submits are sent in their order, and the
    groups take turns, so a queue that stays full does not delay the others.

    If the cluster has accepted a later submit of its group, a refused submit has an obstacle of its
    own, such as the dead letters of its function. It then moves behind the rest of the group.
    """

    def __init__(self, tasks: Iterable[tuple[int, Any]]) -> None:
        self._waiting: dict[Group, deque[tuple[int, Any]]] = {}
        for position, task in tasks:
            self._waiting.setdefault(group_of(task), deque()).append((position, task))
        self._turns = deque(self._waiting)  # the groups that may be tried before the next pause
        self._refused: list[Group] = []  # the groups that were refused since the last pause
        self._sample: list[tuple[int, Any]] = []
        self._weight = SAMPLE_WEIGHT

    @property
    def is_done(self) -> bool:
        """Whether no submit is waiting any more."""
        return not self._turns and not self._refused

    def take(self) -> list[int]:
        """Returns the positions of the submits to send now. Call `record` with their outcome."""
        self._sample = []
        weight = 0
        while self._turns and weight < self._weight:
            group = self._turns.popleft()
            position, task = self._waiting[group].popleft()
            self._sample.append((position, task))
            weight += weight_of(task)
            if self._waiting[group]:
                self._turns.append(group)
        return sorted(position for position, _ in self._sample)

    def record(self, refused: set[int]) -> bool:
        """Records which positions were refused again. Returns whether to pause now."""
        refused_groups: dict[Group, None] = {}
        accepted_groups: set[Group] = set()
        overtaken: list[tuple[int, Any]] = []
        for position, task in reversed(self._sample):
            group = group_of(task)
            if position not in refused:
                accepted_groups.add(group)
                continue
            refused_groups[group] = None
            if group in accepted_groups:
                overtaken.append((position, task))
            else:
                self._waiting[group].appendleft((position, task))
        for position, task in reversed(overtaken):
            self._waiting[group_of(task)].append((position, task))
        self._turns = deque(group for group in self._turns if group not in refused_groups)
        self._refused += reversed(refused_groups)
        if self._turns and len(refused) < len(self._sample):
            self._weight = min(2 * self._weight, SAMPLE_WEIGHT_MAX)
            return False
        self._turns += self._refused
        self._refused = []
        self._weight = SAMPLE_WEIGHT
        return True


class RetryGate:
    """Makes a client's separate requests take turns at retrying. Use it on one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._lines: dict[LineKey, _Line] = {}

    def enter(self, request: Any, pause: float, seconds: float, send: Callable[[], bool]) -> None:
        """Calls `send` when it is the turn of a refused request, whose pause is over.

        - `pause`: the time between two samples.
        - `seconds`: the longest wait. The request then gets its last attempt, even out of turn.
        - `send`: retries the request, or returns false if its caller has given up.
        """
        share = share_of(request)
        if share is None:
            send()
            return
        key, weight = share
        line = self._lines.get(key)
        if line is None:
            line = _Line()
            self._lines[key] = line
            self._loop.call_later(pause, self._begin_sample, key, pause)
        waiter = _Waiter(weight, send)
        line.waiters.append(waiter)
        line.release()
        if waiter.send is not None:
            waiter.timer = self._loop.call_later(seconds, waiter.go)

    async def turn(self, request: Any, pause: float, seconds: float) -> None:
        """Waits for the turn of a refused request. The arguments are those of `enter`."""
        arrived = self._loop.create_future()

        def end_wait() -> bool:
            if arrived.done():
                return False
            arrived.set_result(None)
            return True

        self.enter(request, pause, seconds, end_wait)
        await arrived

    def accepted(self, share: Share | None) -> None:
        """Lets more requests follow one that was accepted. `share` is its `share_of`."""
        if share is None:
            return
        key, weight = share
        line = self._lines.get(key)
        if line is not None:
            line.weight_left = max(line.weight_left, 0) + 2 * weight
            line.release()

    def release_all(self) -> None:
        """Ends all waits, because the client is being closed."""
        for line in self._lines.values():
            while line.waiters:
                line.waiters.popleft().go()

    def _begin_sample(self, key: LineKey, pause: float) -> None:
        line = self._lines[key]
        if not line.waiters:
            del self._lines[key]
            return
        line.weight_left = SAMPLE_WEIGHT
        line.release()
        self._loop.call_later(pause, self._begin_sample, key, pause)


def share_of(request: Any) -> Share | None:
    """Returns the line and the weight of a request, or None if it submits no tasks."""
    if type(request) is SubmitTask:
        return _line_key(request), weight_of(request)
    if type(request) not in (SubmitTasks, Enqueue):
        return None
    # A caller of `Client.send` may also pass each task as a plain list of fields.
    tasks = [task for task in request.tasks if type(task) in (SubmitTask, NewTask)]
    return (_line_key(tasks[0]), sum(map(weight_of, tasks))) if tasks else None


def _line_key(task: Any) -> LineKey:
    """Gives each function a line, because its dead letters may stop it while its queue has room."""
    return group_of(task), task.name


class _Waiter:
    """A request that waits for its turn."""

    def __init__(self, weight: int, send: Callable[[], bool]) -> None:
        self.weight = weight
        self.send: Callable[[], bool] | None = send  # None once the wait is over
        self.timer: asyncio.TimerHandle | None = None

    def go(self) -> bool:
        """Ends the wait. Returns whether that has sent the request."""
        send = self.send
        self.send = None
        if self.timer is not None:
            self.timer.cancel()
        return send is not None and send()


class _Line:
    """The waiting requests of one line, and the weight that may still be sent before a pause."""

    def __init__(self) -> None:
        self.waiters: deque[_Waiter] = deque()
        self.weight_left = SAMPLE_WEIGHT

    def release(self) -> None:
        """Sends the first requests, as far as the weight allows."""
        while self.waiters and self.weight_left > 0:
            waiter = self.waiters.popleft()
            if waiter.go():
                self.weight_left -= waiter.weight
