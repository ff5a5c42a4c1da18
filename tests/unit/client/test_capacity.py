"""Submits that wait for room retry a sample at a time, and follow quickly once there is room."""

import asyncio

from taskq.client.calls.batch import submit_all
from taskq.client.calls.capacity import SAMPLE_WEIGHT, RetryGate, share_of
from taskq.commands import SubmitTask
from taskq.errors import ErrorCode, QueueFull, refuse
from taskq.limits import MIB
from taskq.results import BatchReply
from tests.unit.client.leases.test_keeper import JumpingLoop
from tests.unit.server.virtual_loop import VirtualLoop

FULL = refuse(ErrorCode.QUEUE_FULL, "full", 1_000)
# The name of the tasks that `Queues` always refuses.
BROKEN = "broken"


def tasks_for(queue: str, count: int, size: int = 0, first: int = 0) -> list[SubmitTask]:
    payload = bytes(size)
    numbers = range(first, first + count)
    return [SubmitTask(number.to_bytes(16, "big"), queue, "", payload) for number in numbers]


class Queues:
    """Answers batches. Each queue accepts tasks from a given time on."""

    def __init__(self, **opens_at: float) -> None:
        self._opens_at = opens_at
        self.sent_count = 0
        self.accepted: list[tuple[float, SubmitTask]] = []

    def submit_all(self, tasks: list[SubmitTask], seconds: float) -> list:
        loop = JumpingLoop()
        try:
            return loop.run_until_complete(
                submit_all(tasks, self._send, seconds, retry_seconds=seconds, sleep=asyncio.sleep)
            )
        finally:
            loop.close()

    def _send(self, batch, _seconds: float) -> asyncio.Future:
        loop = asyncio.get_running_loop()
        answers = []
        for task in batch.tasks:
            self.sent_count += 1
            if loop.time() >= self._opens_at[task.queue] and task.name != BROKEN:
                self.accepted.append((loop.time(), task))
                answers.append([True, [task.id]])
            else:
                answers.append([False, list(FULL)])
        reply = loop.create_future()
        loop.call_later(0.01, reply.set_result, BatchReply(answers))
        return reply


def test_a_waiting_batch_sends_one_sample_after_each_pause():
    queues = Queues(full=1e9)
    answers = queues.submit_all(tasks_for("full", 10_000), 20.0)
    assert all(isinstance(answer, QueueFull) for answer in answers)
    assert 10_000 < queues.sent_count <= 10_000 + 20 * SAMPLE_WEIGHT


def test_a_function_that_stays_refused_does_not_starve_the_others_of_its_queue():
    queues = Queues(shop=0.5)
    tasks = tasks_for("shop", 600)
    tasks[::2] = [task._replace(name=BROKEN) for task in tasks[::2]]
    queues.submit_all(tasks, 20.0)
    assert [task for _, task in queues.accepted] == tasks[1::2]


def test_separate_requests_of_different_functions_wait_in_different_lines():
    (task,) = tasks_for("shop", 1)
    assert share_of(task) != share_of(task._replace(name=BROKEN))


def test_a_sample_of_large_tasks_has_a_single_task():
    queues = Queues(full=1e9)
    queues.submit_all(tasks_for("full", 10, size=3 * MIB), 20.0)
    assert queues.sent_count <= 10 + 20


def test_a_waiting_batch_follows_in_order_and_without_pauses_once_there_is_room():
    queues = Queues(late=4.5)
    tasks = tasks_for("late", 10_000)
    queues.submit_all(tasks, 20.0)
    assert [task for _, task in queues.accepted] == tasks
    assert queues.accepted[-1][0] < 6.0


def test_a_queue_that_stays_full_does_not_hold_back_the_other_tasks_of_a_batch():
    queues = Queues(full=1e9, late=4.5)
    late_tasks = tasks_for("late", 5_000, first=5_000)
    queues.submit_all(tasks_for("full", 5_000) + late_tasks, 20.0)
    assert [task for _, task in queues.accepted] == late_tasks
    assert queues.accepted[-1][0] < 6.0


class Waiting:
    """Separate submits that wait at a gate. `sent` has those whose turn has come."""

    def __init__(self, tasks: list[SubmitTask], seconds: float = 60.0) -> None:
        self.loop = VirtualLoop()
        self.gate = RetryGate(self.loop)
        self.sent: list[SubmitTask] = []
        self.abandoned: list[SubmitTask] = []
        for task in tasks:
            self.gate.enter(task, 1.0, seconds, lambda task=task: self._send(task))

    def _send(self, task: SubmitTask) -> bool:
        if task in self.abandoned:
            return False
        self.sent.append(task)
        return True


def test_separate_submits_retry_one_sample_after_each_pause_in_their_order():
    tasks = tasks_for("full", 1_000)
    waiting = Waiting(tasks)
    assert waiting.sent == tasks[:SAMPLE_WEIGHT]
    waiting.loop.advance(1.0)
    assert waiting.sent == tasks[: 2 * SAMPLE_WEIGHT]


def test_each_accepted_submit_lets_two_more_follow_at_once():
    tasks = tasks_for("full", 10, size=3 * MIB)
    waiting = Waiting(tasks)
    assert waiting.sent == tasks[:1]
    waiting.gate.accepted(share_of(tasks[0]))
    assert waiting.sent == tasks[:3]


def test_a_submit_to_another_queue_does_not_wait_behind_those_of_a_full_one():
    other_tasks = tasks_for("other", 1)
    waiting = Waiting(tasks_for("full", 1_000) + other_tasks)
    assert other_tasks[0] in waiting.sent


def test_every_submit_gets_a_last_attempt_before_its_timeout():
    tasks = tasks_for("full", 1_000)
    waiting = Waiting(tasks, seconds=0.5)
    waiting.loop.advance(0.5)
    assert sorted(waiting.sent) == tasks


def test_abandoned_submits_take_no_turn():
    tasks = tasks_for("full", 5, size=3 * MIB)
    waiting = Waiting(tasks)
    waiting.abandoned = tasks[1:4]
    waiting.loop.advance(1.0)
    assert waiting.sent == [tasks[0], tasks[4]]
