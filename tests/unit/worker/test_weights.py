"""The slots of a model worker, shared by weight. Time is simulated."""

import heapq
from collections import Counter
from types import SimpleNamespace

import pytest

from taskq.worker.weights import Weights


class Slots:
    def __init__(self, weights, concurrency, batches=None):
        self.batches = Counter(batches)
        self.weights = Weights(weights, concurrency, lambda name: self.batches[name] or 1)
        self.concurrency, self.now, self.running = concurrency, 0.0, []

    def work(self, secs, **lengths):
        """The queues in `lengths` have tasks. Returns the slots that each has used on average."""
        end, used, self.most = self.now + secs, Counter(), Counter()
        wait_secs = 0
        while self.now < end:
            while free := self.concurrency - len(self.running):
                plan = self.weights.plan(free, wait_secs)
                assert plan.max_tasks, "a slot stays free"
                queue = next((name for name in plan.queues if name in lengths), None)
                wait_secs = 0 if queue else 20
                if queue is None:
                    plan.answered([])
                    continue
                tasks = self.tasks_of_run(queue)
                plan.answered(tasks)
                for _ in range(1 if self.batches[queue] else plan.max_tasks):
                    heapq.heappush(self.running, (self.now + lengths[queue], queue, lengths[queue]))
                    for task in tasks:
                        self.weights.taken(task)
            self.most |= Counter(queue for _, queue, _ in self.running)
            self.now, queue, length = heapq.heappop(self.running)
            used[queue] += length / secs
            for task in self.tasks_of_run(queue):
                self.weights.ended(task, length)
        return used

    def tasks_of_run(self, queue):
        return [SimpleNamespace(queue=queue, name=queue)] * (self.batches[queue] or 1)


@pytest.mark.lengthy
@pytest.mark.parametrize("concurrency", [1, 2, 4, 7])
@pytest.mark.parametrize(("a", "b"), [(1, 1), (0.2, 4), (4, 0.2), (0.004, 0.03)])
def test_time_is_shared_by_weight_whatever_the_lengths(concurrency, a, b):
    slots = Slots({"idle": 20, "a": 3, "b": 1}, concurrency)
    used = slots.work(50 * max(a, b), a=a, b=b)
    assert used == pytest.approx({"a": 0.75 * concurrency, "b": 0.25 * concurrency}, rel=0.12)


def test_long_tasks_never_take_the_slots_of_a_busy_queue():
    slots = Slots({"long": 1, "short": 1}, 4)
    slots.work(20, long=5, short=0.04)
    assert slots.most["long"] == 2


@pytest.mark.parametrize("concurrency", [1, 4])
def test_an_idle_queue_lends_its_share_and_earns_nothing(concurrency):
    slots = Slots({"a": 1, "b": 1}, concurrency)
    assert slots.work(100, a=1)["a"] == pytest.approx(concurrency, rel=0.1)
    assert slots.work(20, a=1, b=1)["b"] == pytest.approx(concurrency / 2, rel=0.15)


def test_a_batch_takes_one_slot():
    used = Slots({"a": 3, "b": 1}, 4, {"a": 30}).work(30, a=1, b=1)
    assert used == pytest.approx({"a": 3, "b": 1}, rel=0.1)


def test_a_light_queue_does_not_get_the_room_for_tasks_that_are_claimed_ahead():
    weights, line, runs = Weights({"a": 100, "b": 1}, 4, lambda name: 1), [], Counter()
    for _ in range(1_010):
        while len(line) < 7 and (plan := weights.plan(7 - len(line), 0)).max_tasks:
            tasks = [SimpleNamespace(queue=plan.queues[0], name="")] * plan.max_tasks
            plan.answered(tasks)
            for task in tasks:
                weights.taken(task)
            line += tasks
        assert len(line) >= 4, "a slot stays free"
        runs[line[0].queue] += 1
        weights.ended(line.pop(0), 0.06)
    assert runs["b"] == pytest.approx(10, abs=1)


class ThreeQueues:
    """A worker with 8 slots. `a` and `b` have a backlog of endless tasks, and `c` has run empty."""

    def __init__(self):
        self.weights = Weights({"a": 3, "b": 1, "c": 4}, 8, lambda name: 1)
        self.running = Counter()
        self.start(["a", "a", "a", "b"])

    def start(self, queues):
        for queue in queues:
            self.weights.taken(SimpleNamespace(queue=queue, name=""))
            self.running[queue] += 1

    def answer(self, plan):
        with_tasks = [queue for queue in plan.queues if queue != "c"]
        queues = with_tasks[:1] * plan.max_tasks
        plan.answered([SimpleNamespace(queue=queue, name="") for queue in queues])
        self.start(queues)

    def fill(self):
        while free := 8 - self.running.total():
            self.answer(self.weights.plan(free, wait_secs=0))


def test_a_cancelled_claim_does_not_make_queues_idle():
    worker = ThreeQueues()
    worker.weights.plan(4, wait_secs=20).answered(None)
    worker.answer(worker.weights.plan(4, wait_secs=20))
    worker.fill()
    assert worker.running == {"a": 6, "b": 2}


def test_concurrent_claims_that_wait_do_not_all_favor_one_queue():
    worker = ThreeQueues()
    plans = [worker.weights.plan(4, wait_secs=20) for _ in range(3)]
    for plan in plans:
        worker.answer(plan)
    worker.fill()
    assert worker.running == {"a": 6, "b": 2}
