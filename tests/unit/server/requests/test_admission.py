"""Large commands enter the log in turns, and a single submit of another connection passes them."""

from itertools import count

import pytest

from cluster.server.requests.admission import OWN_WEIGHT, SHARED_WEIGHT
from taskq import commands
from taskq.limits import BATCH_COUNT_MAX, MIB
from taskq.registry import weigh
from tests.unit.server.group import Group
from tests.unit.server.rig import Rig, claim, submit

NUMBERS = count(1)


def batches(batch_count, size=600, queue="bulk"):
    return [
        commands.SubmitTasks([submit(next(NUMBERS), queue) for _ in range(size)])
        for _ in range(batch_count)
    ]


@pytest.fixture
def rig():
    """A leader that commits nothing until it is released."""
    made = Rig()
    made.replica.held = True
    return made


def logged(rig):
    rig.replica.release()
    rig.loop.settle()
    return [command for entry in rig.replica.entries for command in entry]


@pytest.mark.lengthy
@pytest.mark.parametrize("node", ["n1", "n2"], ids=["leader", "follower"])
@pytest.mark.parametrize(("clients", "each", "size"), [(1, 4, 1_000), (1, 300, 10), (5, 1, 600)])
def test_a_single_submit_waits_for_few_tasks_of_others(node, clients, each, size):
    group = Group()
    group.elect("n1")
    group.replica("n1").held = True
    for _ in range(clients):
        group[node].peer().send(*batches(each, size))
    group[node].peer().send(submit(0))
    group.loop.advance(0.01)
    group.replica("n1").release()
    group.loop.advance(1)
    weights = [weigh(command) for _, entry in group.log for command in entry]
    assert sum(weights[: weights.index(1)]) <= SHARED_WEIGHT + OWN_WEIGHT + BATCH_COUNT_MAX
    assert sum(weights) == clients * each * size + 1


def test_large_payloads_take_turns_too(rig):
    rig.peer().send(*[submit(next(NUMBERS), payload=bytes(MIB)) for _ in range(20)])
    rig.peer().send(submit(0))
    assert logged(rig).index(submit(0)) < 10


def test_connections_alternate_and_each_keeps_its_order(rig):
    rig.peer().send(*batches(5, queue="a"), *batches(1, 1, "z"))
    rig.peer().send(*batches(2, queue="b"))
    assert "".join(command.tasks[0][1] for command in logged(rig)) == "aaababaz"


def test_a_connection_that_waits_for_its_turn_can_ping(rig):
    peer = rig.peer()
    peer.send(*batches(6))
    assert not peer.pipe.paused
    assert peer.ask(commands.Ping()).leader


def test_such_a_connection_is_read_once_in_a_round(rig):
    peer = rig.peer()
    peer.session.data_received(b"".join(peer.connection.request(one)[1] for one in batches(6)))
    assert peer.pipe.paused


def test_claims_that_wait_take_no_room():
    peer = Rig().peer()
    peer.send(*[claim(number, max_tasks=1_000) for number in range(1, 5)])
    assert peer.ask(*batches(1)).answers


def test_what_nobody_waits_for_stays_out_of_the_log(rig):
    gone, late = rig.peer(), rig.peer()
    gone.send(*batches(4))
    (asked,) = late.send(*batches(1), deadline_ms=100)
    gone.hang_up()
    rig.loop.advance(1)
    assert len(logged(rig)) == 2
    assert (late.answer(asked).code, late.answer(asked).unknown) == ("DEADLINE_EXCEEDED", False)
    assert rig.server.sessions.total.size == 0
    assert late.ask(*batches(1)).answers


def test_without_a_leader_each_is_refused_at_its_own_deadline(rig):
    patient, hasty = rig.peer(), rig.peer()
    patient.send(*batches(6))
    asked = hasty.send(*batches(3), deadline_ms=100)
    rig.replica.lose_leadership()
    rig.loop.advance(1)
    assert {hasty.answer(one).code for one in asked} == {"NO_LEADER"}


def test_outcomes_do_not_wait_for_the_batches_of_producers(rig):
    for _ in range(4):
        rig.peer().send(*batches(2, size=SHARED_WEIGHT // 2))
    outcomes = commands.TaskResults([commands.TaskResult(bytes(16), 1, True)] * 2 * OWN_WEIGHT)
    rig.peer().send(outcomes)
    assert commands.TaskResults in [type(command) for command, _ in rig.replica.unanswered()]


def test_submits_on_the_connection_of_a_worker_do_not_wait_for_producers(rig):
    worker = rig.peer()
    worker.send(commands.RegisterWorker(bytes(16)))
    for _ in range(4):
        rig.peer().send(*batches(2, size=SHARED_WEIGHT // 2))
    worker.send(*batches(1, queue="follow-ups"))
    last_command, _ = rig.replica.unanswered()[-1]
    assert last_command.tasks[0][1] == "follow-ups"


def test_a_heartbeat_does_not_wait_for_the_batches_of_its_own_connection(rig):
    rig.peer().send(*batches(4), commands.Heartbeat(bytes(16), []))
    proposed = [type(command) for command, _ in rig.replica.unanswered()]
    assert proposed.count(commands.SubmitTasks) < 4
    assert commands.Heartbeat in proposed


def test_a_burst_of_large_submits_leaves_memory_for_the_answers_to_claims():
    rig = Rig(node_size_max=16 * MIB, connection_size_max=4 * MIB)
    rig.replica.held = True
    producers = [rig.peer() for _ in range(6)]
    for producer in producers:
        for _ in range(8):
            if not producer.pipe.paused:
                producer.send(submit(next(NUMBERS), payload=bytes(MIB // 2)))
    assert all(producer.pipe.paused for producer in producers[2:])
    assert not rig.server.sessions.memory.is_full()
    rig.replica.release()
    rig.loop.advance(1)
    assert not any(producer.pipe.paused for producer in producers)


@pytest.mark.parametrize(
    "command", [commands.Heartbeat(bytes(16), []), commands.Ack(bytes(16), 1), claim(wait_ms=0)]
)
def test_a_follower_forwards_the_requests_of_workers_ahead_of_waiting_submits(command):
    group = Group()
    group.elect("n1")
    leader = group.replica("n1")
    leader.held = True
    for _ in range(50):
        group["n2"].peer().send(submit(next(NUMBERS), payload=bytes(MIB // 2 - 100)))
    group.loop.advance(0.01)
    assert group["n2"].server.forwarding.held_count > 0
    worker = group["n2"].peer()
    (request_id,) = worker.send(command)
    group.loop.advance(0.01)
    assert type(command) in [type(proposed) for proposed, _ in leader.unanswered()]
    leader.release()
    group.loop.advance(1)
    assert worker.answer(request_id) is not None


def test_a_request_that_is_forwarded_ahead_takes_the_earlier_ones_of_its_worker_along():
    group = Group()
    group.elect("n1")
    leader = group.replica("n1")
    leader.held = True
    producers = [group["n2"].peer() for _ in range(50)]
    worker = group["n2"].peer()
    outcomes = [commands.Ack(bytes(16), token) for token in (1, 2)]
    submits = [submit(next(NUMBERS), payload=bytes(MIB // 2 - 100)) for _ in producers]
    # These arrive in one round of the loop, so the first outcome joins the queue behind them.
    for peer, command in zip([*producers, worker], [*submits, outcomes[0]], strict=True):
        _request_id, frame = peer.connection.request(command, 0)
        peer.session.data_received(frame)
    group.loop.advance(0.01)
    assert commands.Ack not in [type(command) for command, _ in leader.unanswered()]
    worker.send(outcomes[1])
    group.loop.advance(0.01)
    assert [command for command, _ in leader.unanswered()][-2:] == outcomes
