"""Large payloads wait in memory while workers keep up, and only then."""

from collections import deque

import pytest

from cluster.replication.rounds import backpressure
from cluster.replication.state import applier
from cluster.replication.state.overlay import LARGE_PAYLOAD_SIZE, Overlay
from taskq.commands import ClaimTask, TaskResult
from taskq.machine.records import keys
from tests.unit.replication.disk import Disk, MemoryState
from tests.unit.replication.rig import Rig

PAYLOAD_SIZE = 20_000
OVERLAY_SIZE_MAX = 10 * PAYLOAD_SIZE
BUDGET = 40 * PAYLOAD_SIZE
WORKER = b"w" * 16


class Load:
    """A producer and a worker. No time passes, so only its size makes a node write the state."""

    def __init__(self, rig: Rig) -> None:
        self.rig = rig
        self.is_state_stuck = False
        self.most_unwritten = 0
        self._count = 0
        self._running: deque[TaskResult] = deque()

    def _next_tag(self) -> int:
        self._count += 1
        return self._count

    def _flush(self) -> None:
        while self.rig.log.finish():
            pass
        self.most_unwritten = max(self.most_unwritten, self.rig.applier.unwritten_size)
        while not self.is_state_stuck and self.rig.state.finish():
            pass

    def submit(self, count: int = 1, size: int = PAYLOAD_SIZE) -> None:
        for _ in range(count):
            self.rig.submit(self._next_tag(), size=size)
            self._flush()

    def claim(self) -> None:
        tag = self._next_tag()
        self.rig.propose(ClaimTask(WORKER, tag, 1, ["q"], 1), tag)
        self._flush()
        if tag in self.rig.answers:
            (task,) = self.rig.answers[tag].tasks
            self._running.append(TaskResult(task.task_id, task.token, True))

    def complete(self) -> None:
        self.rig.propose(self._running.popleft(), self._next_tag())
        self._flush()

    def pass_tasks(self, count: int) -> None:
        """Completes as many tasks as it submits, so that the backlog keeps its length."""
        for _ in range(count):
            self.claim()
            self.complete()
            self.submit()

    def fill(self, count: int) -> None:
        """Creates a backlog, and lets the node write it."""
        self.submit(count)
        self.wait_for_write()
        self.most_unwritten = 0

    def wait_for_write(self) -> None:
        self.rig.tick(applier.WRITE_BEHIND_SECS + 0.01)
        self.rig.settled()


@pytest.fixture
def load(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> Load:
    monkeypatch.setattr(applier, "OVERLAY_SIZE_MAX", OVERLAY_SIZE_MAX)
    monkeypatch.setattr(applier, "PAYLOAD_BUDGET", BUDGET)
    return Load(rig)


def test_payloads_within_the_budget_end_without_being_written(load: Load) -> None:
    load.fill(30)
    written_index = load.rig.disk.state_index
    load.pass_tasks(60)
    assert load.rig.disk.state_index == written_index


def test_waiting_payloads_are_owed_to_the_disk(load: Load) -> None:
    load.fill(30)
    load.pass_tasks(30)
    assert load.rig.driver.owed_bytes >= 30 * PAYLOAD_SIZE


def test_waiting_payloads_are_written_at_the_usual_age(load: Load) -> None:
    load.fill(30)
    load.pass_tasks(30)
    load.wait_for_write()
    assert len(load.rig.disk.state.scan(keys.PAYLOAD, None, 100)) == 30
    assert load.rig.disk.state_index == load.rig.applier.index
    load.rig.check()


def test_waiting_payloads_survive_a_crash(load: Load) -> None:
    load.fill(30)
    load.pass_tasks(30)
    before = load.rig.applier.machine.state.view.scan(keys.PAYLOAD, None, 100)
    load.rig.crash()
    load.rig.lead()
    assert len(before) == 30
    assert load.rig.applier.machine.state.view.scan(keys.PAYLOAD, None, 100) == before


def test_a_backlog_beyond_the_budget_takes_no_more_memory(load: Load) -> None:
    load.fill(50)
    load.pass_tasks(50)
    assert load.most_unwritten < OVERLAY_SIZE_MAX + 2 * PAYLOAD_SIZE


def test_a_backlog_that_grows_quickly_takes_no_more_memory(load: Load) -> None:
    for _ in range(12):
        load.submit(4)
        load.claim()
        load.complete()
    assert load.most_unwritten < OVERLAY_SIZE_MAX + 2 * PAYLOAD_SIZE


def test_the_payloads_of_running_tasks_do_not_exceed_the_budget(load: Load) -> None:
    for _ in range(100):
        load.submit()
        load.claim()
    assert BUDGET < load.most_unwritten < BUDGET + 2 * OVERLAY_SIZE_MAX


def test_a_stuck_write_and_the_next_one_share_the_budget(
    load: Load, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backpressure, "UNWRITTEN_SIZE_MAX", BUDGET // 2)
    load.fill(30)
    load.pass_tasks(30)
    load.is_state_stuck = True
    load.rig.tick(applier.WRITE_BEHIND_SECS + 0.01)
    for _ in range(60):
        load.submit()
        load.claim()
    assert load.rig.driver.proposals.has_unanswered()
    assert load.most_unwritten < BUDGET + 2 * OVERLAY_SIZE_MAX


def test_only_large_payloads_of_the_current_layer_are_counted() -> None:
    overlay = Overlay(MemoryState(Disk()))
    large = bytes(LARGE_PAYLOAD_SIZE)
    overlay.create(keys.RESULT + b"a", large)
    overlay.create(keys.PAYLOAD + b"small", large[1:])
    assert overlay.large_payloads_size == 0
    overlay.create(keys.PAYLOAD + b"a", large)
    overlay.create(keys.PAYLOAD + b"b", large)
    overlay.put(keys.PAYLOAD + b"b", large * 2)
    overlay.delete(keys.PAYLOAD + b"a")
    assert overlay.large_payloads_size == 2 * len(large)
    overlay.begin_write()
    overlay.delete(keys.PAYLOAD + b"b")
    assert overlay.large_payloads_size == 0
