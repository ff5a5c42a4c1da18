"""When a worker tells its runs that they are stuck, and which waits get an extra slot."""

from taskq.client.runtime.current_run import WaitTarget, WaitTargetKind
from taskq.worker.executors.blocked_runs import (
    EXTRA_SLOTS_FOR_ORDINARY_RUNS,
    EXTRA_SLOTS_MAX,
    BlockedRuns,
)

CAPACITY = WaitTarget(WaitTargetKind.CAPACITY)


def outcome(task_id):
    return WaitTarget(WaitTargetKind.OUTCOME, task_id)


class Worker:
    def __init__(self, slots, is_stopping=False):
        self.stuck = {}
        self.gets_slot = {}
        self.runs = BlockedRuns(slots, self._tell, lambda: is_stopping)

    def _tell(self, token, stuck, gets_slot):
        self.stuck[token] = stuck
        self.gets_slot[token] = gets_slot


def test_a_wait_for_capacity_makes_no_wait_for_a_task_hopeless():
    worker = Worker(2)
    worker.runs.changed(1, True, outcome(b"a"))
    worker.runs.changed(2, True, CAPACITY)
    assert worker.stuck == {1: False, 2: True}
    worker.runs.changed(1, True, CAPACITY)
    assert worker.stuck == {1: False, 2: True}
    worker.runs.changed(2, False, CAPACITY)
    worker.runs.changed(1, False, CAPACITY)
    worker.runs.changed(2, True, outcome(b"b"))
    assert worker.stuck == {1: True, 2: True}


def test_a_stopping_worker_makes_no_room():
    worker = Worker(4, is_stopping=True)
    worker.runs.changed(1, True, outcome(b"a"))
    worker.runs.changed(2, True, CAPACITY)
    assert worker.stuck == {1: False, 2: True}


def test_a_reader_of_updates_gets_a_slot_but_makes_no_wait_hopeless():
    worker = Worker(2)
    worker.runs.changed(1, True, outcome(b"a"))
    assert worker.runs.awaited_tasks() == []
    worker.runs.changed(2, True, WaitTarget(WaitTargetKind.UPDATE, b"b"))
    assert worker.runs.awaited_tasks() == [b"a", b"b"]
    assert worker.stuck == {1: False}


def test_a_further_slot_is_made_only_when_the_extra_run_waits_too():
    runs = Worker(1).runs
    runs.changed(1, True, outcome(b"a"))
    runs.add_extra(2)
    assert runs.awaited_tasks() == []
    runs.changed(2, True, outcome(b"b"))
    assert runs.awaited_tasks() == [b"b", b"a"]
    runs.ended(2)
    assert runs.remove_extra(2)
    assert runs.awaited_tasks() == [b"a"]


def test_extra_slots_are_bounded_and_the_last_are_kept_for_nested_waits():
    worker = Worker(1)
    worker.runs.offer_extra_slots(are_available=True)
    worker.runs.changed(0, True, outcome(b"first"))
    for token in range(1, EXTRA_SLOTS_MAX + 1):
        assert all(worker.gets_slot.values())
        has_slot_for_first = token <= EXTRA_SLOTS_FOR_ORDINARY_RUNS
        assert (b"first" in worker.runs.awaited_tasks()) == has_slot_for_first
        worker.runs.add_extra(token)
        worker.runs.changed(token, True, outcome(bytes([token])))
    assert worker.runs.awaited_tasks() == []
    assert [token for token, gets in worker.gets_slot.items() if not gets] == [EXTRA_SLOTS_MAX]
