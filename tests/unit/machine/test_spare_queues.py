"""Empty queues give way to new ones, and every node takes the same one."""

import random

import pytest

from taskq import commands
from taskq.errors import Refusal
from taskq.machine.live import queue
from taskq.machine.machine import Machine
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.view import MemoryView


def _id(number: int) -> bytes:
    return number.to_bytes(16, "big")


def _drawn(draw: random.Random, known: list[int]) -> object:
    """Any command that makes, fills, empties or sets up a queue."""
    name = f"q{draw.randrange(30)}"
    match draw.randrange(8):
        case 0 | 1 | 2:
            known.append(len(known) + 1)
            return commands.SubmitTask(_id(known[-1]), name)
        case 3 | 4 if known:
            return commands.CancelTask(_id(draw.choice(known)))
        case 5:
            return commands.PauseQueue(name)
        case 6:
            return commands.CreateQueue(name, lease_ms=draw.choice([None, None, 5_000]))
        case _:
            return draw.choice([commands.ResumeQueue, commands.DeleteQueue])(name)


@pytest.mark.lengthy
@pytest.mark.parametrize("seed", range(20))
@pytest.mark.pure
def test_a_node_that_restarts_at_any_moment_writes_the_same(
    monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(queue, "QUEUE_COUNT_MAX", 8)
    draw, known = random.Random(seed), list[int]()
    steady, restarting = MemoryView(), MemoryView()
    machine, refused = Machine(steady), 0
    raised = encode_entry(0, 0, [commands.RaiseLevel(2)])
    machine.apply(raised)
    Machine(restarting).apply(raised)
    other = Machine(restarting)
    for moment in range(300):
        entry = encode_entry(
            moment, moment, [_drawn(draw, known) for _ in range(draw.randrange(1, 6))], 2
        )
        results = machine.apply(entry).results
        if draw.random() < 0.3:
            other = Machine(restarting)
        assert other.apply(entry).results == results
        assert restarting.values == steady.values
        refused += sum(type(one) is Refusal and "no more" in one.message for one in results)
    assert len(machine._state.queues) == 8
    assert refused, "some queues are in use at some moment"


@pytest.mark.lengthy
@pytest.mark.pure
def test_a_queue_for_each_user_costs_no_look_at_all_queues(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(queue, "QUEUE_COUNT_MAX", 3_000)
    looks = 0
    spare = queue.Queue.is_spare.fget
    assert spare is not None

    def looked(one: queue.Queue) -> bool:
        nonlocal looks
        looks += 1
        return bool(spare(one))

    monkeypatch.setattr(queue.Queue, "is_spare", property(looked))
    machine = Machine(MemoryView())
    machine.apply(encode_entry(0, 0, [commands.RaiseLevel(2)]))
    for number in range(6_000):
        task_id = _id(number + 1)
        made = [commands.SubmitTask(task_id, f"user-{number}"), commands.CancelTask(task_id)]
        results = machine.apply(encode_entry(1, 1, made, 2)).results
        assert type(results[0]) is not Refusal
    assert looks < 10_000
    assert len(machine._state.queues) == 3_000
    assert machine.lasting_queue_count() == 0
