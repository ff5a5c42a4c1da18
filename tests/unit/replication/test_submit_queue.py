"""Under overload, the commands of workers go first, and producers still get their turn."""

from itertools import count
from typing import NamedTuple

import pytest

from cluster.replication.rounds.congestion import STANDING_SECS
from cluster.replication.rounds.submit_queue import (
    BACKLOG_WEIGHT,
    SILENCE_SECS,
    WINDOW,
    SubmitQueue,
)
from taskq.commands import Ack, CancelTask, ClaimTask, Heartbeat, SubmitTask, SubmitTasks
from taskq.errors import Refusal
from taskq.limits import MIB
from taskq.registry import weigh
from tests.unit.replication.rig import Loop

ID = bytes(16)
SINGLE = SubmitTask(ID, "q")
CLAIM = ClaimTask(ID, 1, 1, ["q"], max_tasks=40)
# How long a commit takes when the cluster has nothing else to do, and when it is overloaded.
QUICK_SECS = 0.001
SLOW_SECS = 0.009


def batch(task_count: int) -> SubmitTasks:
    return SubmitTasks([list(SINGLE)] * task_count)


class SizedTag(NamedTuple):
    size: int


class Connection:
    remote = False


class Forwarding:
    """The sink of all the requests that one follower forwards."""

    remote = True


class Leader:
    """A submit queue in front of a log. `log` has the proposals that are not applied yet."""

    def __init__(self) -> None:
        self.loop = Loop()
        self.backlog_weight = BACKLOG_WEIGHT
        self.log: list = []
        self.submitted_count = 0
        self.queue = self.loop.run_until_complete(self._build())

    async def _build(self) -> SubmitQueue:
        return SubmitQueue(lambda: self.backlog_weight, self._take)

    def _take(self) -> None:
        self.log += self.queue.take()

    def propose(self, command, sink=None, size: int = 0) -> bool:
        """Returns whether the command has entered the log."""
        proposal = (command, sink or Connection(), SizedTag(size))
        has_entered = self.queue.offer(proposal)
        if has_entered:
            self.log.append(proposal)
        return has_entered

    def flood(self, command, request_count: int, sink=None) -> None:
        for _ in range(request_count):
            self.propose(command, sink)

    def apply(self, secs: float = SLOW_SECS) -> None:
        """Applies the log as one entry, whose commit takes `secs`."""
        proposed_at = self.loop.now
        self.loop.now += secs
        self.queue.note_commit(proposed_at, self.loop.now, leased_count=0)
        applied = self.log
        self.log = []
        self.submitted_count += sum(
            weigh(command)
            for command, _, _ in applied
            if type(command) in (SubmitTask, SubmitTasks)
        )
        self.queue.end(applied)
        self._take()
        self.loop.settle()

    def work(self, round_count: int) -> None:
        """Applies rounds, each with the weight of twenty tasks that are claimed and ended."""
        for _ in range(round_count):
            assert self.propose(CLAIM)
            self.apply()

    def press(self) -> None:
        """Keeps the workers waiting until the leader is pressed."""
        assert self.propose(CLAIM)
        self.apply(3 * STANDING_SECS)


@pytest.fixture
def leader():
    made = Leader()
    made.apply(QUICK_SECS)
    yield made
    made.loop.close()


def test_a_heartbeat_waits_for_one_window_of_submits_at_most(leader):
    producer = Connection()
    leader.flood(SINGLE, 3 * WINDOW, producer)
    assert leader.propose(Heartbeat(ID, []), producer)
    assert WINDOW < len(leader.log) < 1.1 * WINDOW


def test_the_window_counts_bytes_too(leader):
    producer = Connection()
    entered = [leader.propose(SINGLE, producer, size=3 * MIB) for _ in range(20)]
    assert entered.count(True) == 7  # the window, and one that passes


@pytest.mark.parametrize("command", [SINGLE, batch(100), batch(1_000)], ids=["1", "100", "1000"])
def test_pressed_producers_get_one_task_for_every_two_that_are_completed(leader, command):
    leader.press()
    for _ in range(16):
        leader.flood(command, 1_000 // weigh(command), Connection())
    leader.work(500)
    assert leader.submitted_count == pytest.approx(500 * 10, abs=1_100)


def test_producers_are_not_slowed_down_without_a_backlog(leader):
    leader.backlog_weight = BACKLOG_WEIGHT - 1
    leader.press()
    leader.flood(batch(1_000), 10)
    leader.work(4)
    assert leader.submitted_count == 10_000


def test_producers_are_not_slowed_down_by_workers_that_hardly_wait(leader):
    leader.flood(batch(1_000), 10)
    for _ in range(4):
        leader.propose(Ack(ID, 1))
        leader.apply(3 * STANDING_SECS)
    assert leader.submitted_count == 10_000


def test_waiting_submits_proceed_when_the_workers_fall_silent(leader):
    leader.press()
    leader.flood(batch(1_000), 2)
    leader.apply()
    assert leader.log == []
    leader.loop.now += SILENCE_SECS
    leader.loop.settle()
    assert len(leader.log) == 1


def test_submits_need_no_credit_while_the_workers_stay_silent(leader):
    leader.press()
    leader.flood(batch(1_000), 4)
    leader.apply(SILENCE_SECS)
    for _ in range(3):
        leader.apply(QUICK_SECS)
    assert leader.submitted_count == 4_000


def test_an_occasional_single_submit_passes_the_waiting_batches(leader):
    leader.press()
    leader.flood(batch(1_000), 10)
    for _ in range(100):
        assert leader.propose(SINGLE)
        leader.work(1)


def test_a_flood_of_single_submits_does_not_starve_a_batch(leader):
    leader.press()
    leader.flood(batch(100), 5)
    for _ in range(100):
        leader.flood(SINGLE, 50)
        leader.work(1)
    assert not any(type(command) is SubmitTasks for command, _, _ in leader.queue.waiting)


def test_a_connection_keeps_the_order_of_its_commands(leader):
    producer = Connection()
    leader.flood(batch(WINDOW), 1)
    commands = [batch(2), CancelTask(ID), SINGLE, Ack(ID, 1)]
    assert not any(leader.propose(command, producer) for command in commands)
    leader.apply()
    assert [command for command, _, _ in leader.log] == commands


def test_submits_on_the_connection_of_a_worker_do_not_hold_back_its_outcomes(leader):
    leader.press()
    leader.flood(batch(WINDOW), 2)
    worker = Connection()
    worker.workers = {ID: None}
    assert leader.propose(batch(100), worker)
    assert leader.propose(Ack(ID, 1), worker)


def test_submits_on_the_connection_of_a_worker_do_not_starve_producers(leader):
    worker = Connection()
    worker.workers = {ID: None}
    leader.press()
    leader.flood(batch(100), 5)
    for _ in range(60):
        leader.propose(batch(1_000), worker)
        leader.work(1)
    assert not leader.queue.waiting


def test_forwarded_outcomes_do_not_wait_for_the_submits_of_other_clients(leader):
    follower = Forwarding()
    leader.flood(batch(WINDOW), 2, follower)
    assert leader.propose(Ack(ID, 1), follower)
    assert not leader.propose(CancelTask(ID), follower)


def test_waiting_submits_are_refused_as_not_carried_out_if_the_leader_is_replaced(group):
    node = group.elect("n1")
    group.isolate("n1")
    numbers = count(1)
    for tag in ("in the log", "waiting"):
        ids = [next(numbers).to_bytes(16, "big") for _ in range(WINDOW)]
        node.propose(SubmitTasks([list(SubmitTask(task_id, "q")) for task_id in ids]), tag)
    group.tick(5, steps=50)
    assert all(isinstance(answer, Refusal) for answer in node.answers.values())
    assert node.answers["in the log"].unknown
    assert not node.answers["waiting"].unknown
