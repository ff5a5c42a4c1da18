"""Producers are slowed only if their submits delay the workers.

A real `SubmitQueue` stands before a model of a cluster with a backlog, on virtual time.
"""

import heapq
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import NamedTuple

import pytest

from cluster.replication.rounds.submit_queue import BACKLOG_WEIGHT, SubmitQueue
from taskq.commands import ClaimTask, SubmitTask, SubmitTasks, TaskResults
from taskq.limits import ENTRY_WEIGHT, KIB, SIZE_PER_WEIGHT
from taskq.registry import weigh
from tests.unit.replication.rig import Loop

ID = bytes(16)
TICK_SECS = 0.01
# The tasks per second that the model can submit, claim and end. Each of the three weighs 1.
CAPACITY = 12_000
WEIGHT_SECS = 1 / (3 * CAPACITY)
UNANSWERED_COUNT_MAX = 8_000  # beyond that, the producers leave tasks out


class Request(NamedTuple):
    """The tag of a proposal."""

    on_answer: Callable[[], None]
    size: int = 0


class Rates(NamedTuple):
    accepted: float
    completed: float


@dataclass
class Load:
    """What the clients do. A test may change it while they run."""

    offered_rate: float = 0.0
    batch_count: int = 100
    payload_size: int = 0
    claim_count: int = 10
    task_secs: float = 0.0


class Model:
    """Each entry is written, crosses a link, and then waits for a bottleneck, such as a loop."""

    def __init__(self) -> None:
        self.load = Load()
        self.write_secs = 0.001
        self.link_secs = 0.0
        self.leased_count = 0
        self.loop = Loop()
        self._queue = self.loop.run_until_complete(self._build())
        self._events: list = []
        self._numbers = count()
        self._waiting: list = []
        self._is_writing = False
        self._bottleneck_free_at = 0.0
        self._due_count = 0.0
        self._unanswered_count = 0
        self._accepted_count = 0
        self._completed_count = 0
        self._propose(ClaimTask(ID, 1, 1, ["q"]), Request(lambda: None))  # a leader's first entry
        self._after(TICK_SECS, self._produce)

    async def _build(self) -> SubmitQueue:
        return SubmitQueue(lambda: BACKLOG_WEIGHT, self._take)

    def start_workers(self, worker_count: int) -> None:
        for number in range(worker_count):
            self._after(self.load.task_secs * number / worker_count, self._claim)

    def start_slow_workers(self, rate: float) -> None:
        """Starts workers whose tasks take so long that they complete at most `rate` a second."""
        self.load.task_secs = 0.5
        self.start_workers(round(rate * self.load.task_secs / self.load.claim_count))

    def measure(self, *, after_secs: float = 1.0, secs: float = 2.0) -> Rates:
        self._run(after_secs)
        self._accepted_count = 0
        self._completed_count = 0
        self._run(secs)
        return Rates(self._accepted_count / secs, self._completed_count / secs)

    def _run(self, secs: float) -> None:
        ends_at = self.loop.now + secs
        while self.loop.now < ends_at:
            self.loop.now, _, action = heapq.heappop(self._events)
            action()

    def _after(self, secs: float, action: Callable[[], None]) -> None:
        heapq.heappush(self._events, (self.loop.now + secs, next(self._numbers), action))

    def _produce(self) -> None:
        self._after(TICK_SECS, self._produce)
        self.loop.call_soon(self.loop.stop)
        self.loop.run_forever()  # runs the queue's timer
        load = self.load
        task = SubmitTask(ID, "q")
        self._due_count += load.offered_rate * TICK_SECS
        while self._due_count >= load.batch_count:
            self._due_count -= load.batch_count
            if self._unanswered_count < UNANSWERED_COUNT_MAX:
                self._unanswered_count += load.batch_count
                command = task if load.batch_count == 1 else SubmitTasks([task] * load.batch_count)
                size = load.batch_count * load.payload_size
                self._propose(command, Request(self._accepted, size))

    def _accepted(self) -> None:
        self._unanswered_count -= self.load.batch_count
        self._accepted_count += self.load.batch_count

    def _claim(self) -> None:
        claim = ClaimTask(ID, 1, 1, ["q"], max_tasks=self.load.claim_count)
        self._propose(claim, Request(self._claimed))

    def _claimed(self) -> None:
        self.leased_count += self.load.claim_count
        self._after(self.load.task_secs, self._end_tasks)

    def _end_tasks(self) -> None:
        self._propose(TaskResults([[]] * self.load.claim_count), Request(self._completed))

    def _completed(self) -> None:
        self.leased_count -= self.load.claim_count
        self._completed_count += self.load.claim_count
        self._claim()

    def _propose(self, command: object, request: Request) -> None:
        proposal = (command, object(), request)
        if self._queue.offer(proposal):
            self._waiting.append(proposal)
            self._after(0, self._write)

    def _take(self) -> None:
        self._waiting += self._queue.take()
        self._after(0, self._write)

    def _write(self) -> None:
        if self._waiting and not self._is_writing:
            self._is_writing = True
            self._after(self.write_secs, partial(self._written, self._waiting, self.loop.now))
            self._waiting = []

    def _written(self, proposals: list, proposed_at: float) -> None:
        self._is_writing = False
        self._write()
        self._bottleneck_free_at = max(self.loop.now + self.link_secs, self._bottleneck_free_at)
        entry = []
        weight = 0
        for proposal in proposals:
            command, _, request = proposal
            entry.append(proposal)
            weight += weigh(command) + request.size // SIZE_PER_WEIGHT
            if weight >= ENTRY_WEIGHT or proposal is proposals[-1]:
                self._bottleneck_free_at += weight * WEIGHT_SECS
                apply = partial(self._apply, entry, proposed_at)
                self._after(self._bottleneck_free_at - self.loop.now, apply)
                entry = []
                weight = 0

    def _apply(self, entry: list, proposed_at: float) -> None:
        self._queue.note_commit(proposed_at, self.loop.now, self.leased_count)
        self._queue.end(entry)
        for _, _, request in entry:
            request.on_answer()
        self._take()


@pytest.fixture
def model() -> Iterator[Model]:
    made = Model()
    yield made
    made.loop.close()


@pytest.mark.parametrize("batch_count", [1, 100, 1_000])
@pytest.mark.parametrize("claim_count", [10, 40, 250])
def test_producers_keep_up_with_workers_that_their_tasks_limit(model, claim_count, batch_count):
    model.load = Load(CAPACITY / 3, batch_count, claim_count=claim_count)
    model.start_slow_workers(CAPACITY / 3)
    assert model.measure(secs=3).accepted == pytest.approx(CAPACITY / 3, rel=0.1)


def test_producers_of_large_payloads_keep_up_with_workers_that_their_tasks_limit(model):
    model.load = Load(CAPACITY / 4, batch_count=10, payload_size=16 * KIB, claim_count=40)
    model.start_slow_workers(CAPACITY / 4)
    assert model.measure().accepted == pytest.approx(CAPACITY / 4, rel=0.1)


@pytest.mark.parametrize("slow_part", ["write_secs", "link_secs"])
def test_long_commits_do_not_slow_producers(model, slow_part):
    model.load = Load(CAPACITY / 2)
    setattr(model, slow_part, 0.05)
    model.start_workers(16)
    rates = model.measure(secs=6)
    assert rates.accepted == pytest.approx(CAPACITY / 2, rel=0.1)
    assert rates.accepted > rates.completed


@pytest.mark.parametrize("slow_part", ["write_secs", "link_secs"])
def test_producers_get_their_rate_back_after_commits_have_become_long(model, slow_part):
    model.load = Load(CAPACITY / 3)
    model.start_slow_workers(CAPACITY / 3)
    model.measure()
    setattr(model, slow_part, 0.05)
    assert model.measure(after_secs=6).accepted == pytest.approx(CAPACITY / 3, rel=0.1)


def test_a_flood_of_submits_gets_the_capacity_that_the_workers_leave(model):
    model.load = Load(4 * CAPACITY, claim_count=40)
    model.start_slow_workers(CAPACITY / 3)
    rates = model.measure(secs=6)
    assert rates.completed > CAPACITY / 6
    assert rates.accepted > CAPACITY


@pytest.mark.parametrize("batch_count", [1, 100, 1_000])
@pytest.mark.parametrize("worker_count", [32, 320])
def test_workers_that_the_cluster_limits_go_first(model, worker_count, batch_count):
    model.load = Load(4 * CAPACITY, batch_count)
    model.measure(secs=1)  # the flood begins before the workers
    model.start_workers(worker_count)
    rates = model.measure(after_secs=2, secs=2)
    assert rates.completed > CAPACITY
    assert rates.accepted > CAPACITY / 8


def test_long_tasks_do_not_hide_workers_that_the_cluster_limits(model):
    model.load = Load(4 * CAPACITY)
    model.leased_count = 10_000
    model.start_workers(64)
    assert model.measure(after_secs=4).completed > 0.75 * CAPACITY


def test_producers_get_their_rate_back_after_an_overload(model):
    model.load = Load(4 * CAPACITY, claim_count=40)
    model.start_workers(16)
    model.measure()
    model.load.offered_rate = CAPACITY / 3
    model.load.task_secs = 0.5
    assert model.measure(after_secs=4).accepted == pytest.approx(CAPACITY / 3, rel=0.1)
