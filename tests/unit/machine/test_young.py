"""Records that are held back change no answer, no digest and no state on disk."""

import random

import pytest

from taskq import commands as c
from taskq.machine.machine import Machine
from taskq.machine.records import keys
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.view import MemoryView
from taskq.machine.store import leases, young
from taskq.messages.flow import BlockTasks, Enqueue, NewTask, UnblockTasks
from taskq.results import Claimed
from tests.unit.machine.held_back import HeldBack, Node

WORKER = b"w" * 16


def submit(number, queue="q", **fields):
    return c.SubmitTask(number.to_bytes(16), queue, **fields)


def node_after(*commands, level=2):
    node = Node()
    node.apply(encode_entry(1, 1, [c.RaiseLevel(level), *commands], level))
    return node


def draw(chance, number, held):
    pick = chance.choice
    task = submit(
        pick([number, number, number - 1]),
        pick("qqr"),
        name=pick("ab"),
        payload=bytes(pick([0, 9, 2_000])),
        priority=pick([1, 150]),
        ttl_ms=pick([None, None, 3_000]),
        timeout_ms=pick([None, 2_000]),
    )
    terms = pick([{"lane": "x"}, {"lane": "y"}, {"unique": "k", "on_conflict": "replace"}])
    run = pick(held[-4:])
    claim = c.ClaimTask(WORKER, number, number, ["q", "r"], pick([1, 3]), 0, 4_000)
    usual = [task, task, Enqueue([NewTask(*task, terms)]), claim, c.Ack(*run), c.Advance()]
    rare = [
        c.Nack(*run),
        c.TaskResult(*run, False),
        c.ExtendLease(*run, 9_000),
        c.CancelTask(pick([run[0], (number - 1).to_bytes(16)]), pick([False, True])),
        c.PurgeQueue("r", 1),
        c.Retain(),
        BlockTasks("a"),
        UnblockTasks("a"),
    ]
    return pick(3 * usual + rare)


@pytest.mark.lengthy
@pytest.mark.parametrize("count_max", [young.COUNT_MAX, pytest.param(3, marks=pytest.mark.pure)])
@pytest.mark.parametrize(("seed", "level"), [(0, 2), (1, 2), (2, 3), (3, 3)])
def test_nodes_agree_whenever_they_write(seed, level, count_max, monkeypatch):
    monkeypatch.setattr(young, "COUNT_MAX", count_max)
    monkeypatch.setattr(leases, "HELD_BACK_COUNT_MAX", count_max)
    chance, view, held_back = random.Random(seed), MemoryView(), HeldBack()
    machine, held, never = Machine(view), [(bytes(16), 1)], held_back.nodes[0]
    for step in range(1, 150):
        many = [draw(chance, 3 * step + n, held) for n in range(3)]
        if step == 1:
            many = [submit(1), c.RaiseLevel(level)]
        entry = encode_entry(200 * step, 200 * step, many, level)
        replies = [machine.reply(one) for one in machine.apply(entry).results]
        held += [task[:2] for one in replies if type(one) is Claimed for task in one.tasks]
        held_back.follow(entry, replies, view.values)
        if step % 10 == 0:
            for question in (c.ListTasks(), c.ListTasks("q"), c.DescribeTask(held[-1][0])):
                assert never.machine.ask(question) == machine.ask(question)
            assert never.machine.oldest_ready_ms(
                "q", never.machine.wall_ms
            ) == machine.oldest_ready_ms("q", machine.wall_ms)
    assert len(held) > 50
    assert never.written() == view.values


def digests_of_a_life(level, payload=b"pay 10", lease_ms=1_000, extension_ms=5_000):
    """What one replica compares with the others after each entry."""
    node, task = Node(), submit(1, payload=payload)
    life = [
        c.RaiseLevel(level),
        task,
        c.ClaimTask(WORKER, 1, 1, ["q"], 1, 0, lease_ms),
        c.ExtendLease(task.id, 1, extension_ms),
        c.Ack(task.id, 1),
    ]
    return [node.apply(encode_entry(1, 1, [command], level))[1] for command in life]


@pytest.mark.parametrize(
    ("difference", "entry"),
    [({"payload": b"pay 99"}, 1), ({"lease_ms": 2_000}, 2), ({"extension_ms": 6_000}, 3)],
)
def test_a_replica_that_differs_in_a_held_back_record_has_another_digest(difference, entry):
    usual, other = digests_of_a_life(3), digests_of_a_life(3, **difference)
    assert usual[:entry] == other[:entry]
    assert usual[entry] != other[entry]
    # Version 0.2.0 leaves these records out, and may be a member at this level.
    assert digests_of_a_life(2) == digests_of_a_life(2, **difference)


def test_a_waiting_task_has_no_records_until_they_are_needed():
    node, key = node_after(submit(1)), keys.TASK + submit(1).id
    assert node.overlay.get(key) is None
    assert node.machine.knows(submit(1).id)
    assert key in node.written()


def test_a_claim_that_is_over_before_the_state_is_written_never_has_a_record():
    claims = [c.ClaimTask(WORKER, number, number, ["q"]) for number in (1, 2)]
    node = node_after(submit(1), submit(2), claims[0])
    assert node.overlay.get(keys.claim_key(WORKER, 1)) is None
    node.apply(encode_entry(2, 2, [c.Ack(submit(1).id, 1), claims[1]], 2))
    written = [key for key in node.overlay.begin_write() if key.startswith(keys.CLAIM)]
    assert written == [keys.claim_key(WORKER, 2)]


def test_nothing_is_held_back_at_the_first_level():
    assert node_after(submit(1), level=1).overlay.get(keys.TASK + submit(1).id) is not None


def test_tasks_with_large_headers_do_not_stay_in_memory():
    tasks = node_after(submit(1, headers={"a": "x" * 3_000}), submit(2)).machine.state.tasks
    assert tasks.load(submit(1).id) is not tasks.load(submit(1).id)
    assert tasks.load(submit(2).id) is tasks.load(submit(2).id)
