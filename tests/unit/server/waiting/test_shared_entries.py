"""Requests that need no entry and no read barrier of their own."""

from unittest.mock import Mock

import pytest

from taskq.commands import QueryStatus, TaskResult, TaskResults
from taskq.results import TaskState
from tests.unit.server.memory_replica import MemoryReplica
from tests.unit.server.rig import Rig, claim, submit, task_id
from tests.unit.server.virtual_loop import VirtualLoop


class Watched(MemoryReplica):
    def __init__(self, loop):
        super().__init__(loop)
        self.packing = []
        self.on_packing = self.packing.append
        self.read_barrier = Mock(wraps=self.read_barrier)
        self.propose_with_next = Mock(wraps=self.propose_with_next)


@pytest.fixture
def rig():
    loop = VirtualLoop()
    return Rig(loop=loop, replica=Watched(loop))


@pytest.fixture
def outcome(rig):
    worker = rig.peer()
    worker.ask(submit(1))
    (task,) = worker.ask(claim()).tasks
    return TaskResults([TaskResult(task_id(1), task.token, True)])


@pytest.mark.parametrize(
    ("last_entry", "is_awaited", "waits"),
    [([submit(2), claim()], False, True), ([submit(2)], True, False), ([claim()], False, False)],
)
def test_an_outcome_waits_for_the_next_submit_unless_it_is_awaited(
    rig, outcome, last_entry, is_awaited, waits
):
    for listener in rig.replica.packing:
        listener(last_entry)
    if is_awaited:
        rig.peer().send(QueryStatus(task_id(1), 1_000))
    assert rig.peer().ask(outcome).answers[0][0]
    assert rig.replica.propose_with_next.called == waits


def test_the_entry_that_ends_a_wait_takes_the_place_of_the_barrier(rig, outcome):
    peer = rig.peer()
    (query,) = peer.send(QueryStatus(task_id(1), 1_000))
    rig.peer().ask(outcome)
    assert peer.answer(query).state == TaskState.COMPLETED
    assert not rig.replica.read_barrier.called


def test_an_entry_from_before_the_query_does_not(rig, outcome):
    rig.replica.held = True
    rig.peer().send(outcome)
    rig.peer().send(QueryStatus(task_id(1), 1_000))
    assert rig.replica.read_barrier.called


@pytest.mark.parametrize("number", [1, 2], ids=["ended", "unknown"])
def test_a_query_that_does_not_have_to_wait_needs_the_barrier(rig, outcome, number):
    rig.peer().ask(outcome)
    rig.peer().ask(QueryStatus(task_id(number), 1_000))
    assert rig.replica.read_barrier.called
