"""When a worker tells its runs that they are stuck."""

from taskq.worker.executors.executor import BlockedRuns


def test_a_wait_for_room_makes_no_wait_for_a_task_hopeless():
    told = {}
    waits = BlockedRuns(2, told.__setitem__, lambda: False)
    waits.changed(1, True, False)
    waits.changed(2, True, True)
    assert told == {1: False, 2: True}
    waits.changed(1, True, True)
    assert told == {1: False, 2: True}
    waits.changed(2, False, True)
    waits.changed(1, False, True)
    waits.changed(2, True, False)
    assert told == {1: True, 2: True}


def test_a_stopping_worker_makes_no_room():
    told = {}
    waits = BlockedRuns(4, told.__setitem__, lambda: True)
    waits.changed(1, True, False)
    waits.changed(2, True, True)
    assert told == {1: False, 2: True}
