"""Large requests are read in turns, and claims of large tasks are answered in turns."""

from types import SimpleNamespace

from cluster.replication.state.packing import count_for_round
from cluster.server.requests.pieces import propose_allowed
from cluster.server.requests.requester import Tag
from taskq import commands
from taskq.errors import ErrorCode, refuse
from taskq.limits import MIB
from taskq.protocol.codec import Request
from tests.unit.server.rig import Rig, claim, submit, task_id

PAYLOAD = bytes(5 * MIB // 4)
BEGINNING = 1_000


def node(node_size_max):
    rig = Rig(node_size_max=node_size_max)
    rig.replica.propose(commands.Configure({"payload_size_max": 2 * MIB}), Nobody(), None)
    rig.loop.settle()
    return rig


class Nobody:
    def deliver(self, tag, value):
        pass


class Upload:
    """A client that has sent the beginning of a large submit."""

    def __init__(self, rig, number):
        self.peer = rig.peer()
        self._id, self._frame = self.peer.connection.request(submit(number, payload=PAYLOAD))
        self.peer.receive(self._frame[:BEGINNING])

    def finish(self):
        self.peer.receive(self._frame[BEGINNING:])
        return self.peer.answer(self._id)


def paused(uploads):
    return [upload.peer.pipe.paused for upload in uploads]


def test_large_requests_wait_for_their_turns_and_small_ones_pass():
    rig = node(8 * MIB)
    uploads = [Upload(rig, number) for number in range(1, 5)]
    assert paused(uploads) == [False, False, True, True]
    assert rig.peer().ask(submit(9)).task_id == task_id(9)

    assert uploads[1].finish().task_id == task_id(2)
    assert paused(uploads) == [False, False, False, True]

    uploads[0].peer.hang_up()
    assert not uploads[3].peer.pipe.paused
    assert uploads[3].finish().task_id == task_id(4)
    assert rig.server.sessions.total.large_size == 0


def test_a_trickle_keeps_its_turn_only_while_nobody_waits():
    rig = node(4 * MIB)
    slow = Upload(rig, 1)
    for _ in range(3):
        rig.loop.advance(20)
        slow.peer.receive(bytes(70_000))
    assert not slow.peer.pipe.closing

    waiting = Upload(rig, 2)
    rig.loop.advance(2)
    assert slow.peer.pipe.closing
    assert waiting.finish().task_id == task_id(2)


def test_a_large_request_that_has_waited_for_a_leader_is_not_kept():
    rig = node(8 * MIB)
    rig.replica.lose_leadership()
    uploads = [Upload(rig, number) for number in (1, 2)]
    rig.peer().send(submit(3))
    assert [upload.finish() for upload in uploads] == [None, None]
    held = rig.server.sessions.forwarding._held
    assert len(held) == len(held.clock._heap) == 3

    for upload in uploads:
        upload.peer.hang_up()

    assert len(held) == len(held.clock._heap) == 1


def claims_of_deaf_workers(rig):
    """Three workers that do not read claim a large task each. Two answers fill the node."""
    for number in range(1, 4):
        rig.peer().ask(submit(number, payload=PAYLOAD))
    workers = [rig.peer() for _ in range(3)]
    ids = []
    for number, worker in enumerate(workers):
        worker.pipe.reads = False
        request_id, frame = worker.connection.request(claim(worker=bytes([number]) * 16))
        worker.session.data_received(frame)
        ids.append(request_id)
    assert workers[1].answer(ids[1]).tasks[0].payload == PAYLOAD
    assert workers[2].answer(ids[2]) is None
    return workers, ids[2]


def test_payloads_are_read_when_the_node_has_memory_for_them():
    rig = node(2 * MIB)
    workers, last_id = claims_of_deaf_workers(rig)
    workers[0].pipe.drain()
    rig.loop.advance(0.1)
    assert workers[2].answer(last_id).tasks[0].payload == PAYLOAD
    assert rig.server.sessions.total.reserved == 0


def test_a_claim_that_awaits_its_answer_loses_a_task_that_was_taken_away():
    rig = node(2 * MIB)
    workers, last_id = claims_of_deaf_workers(rig)
    rig.peer().ask(commands.CancelTask(task_id(3), True))
    workers[0].pipe.drain()
    rig.loop.advance(0.1)
    assert workers[2].answer(last_id).tasks == []


def test_it_has_an_unknown_outcome_if_the_leader_steps_down():
    rig = node(2 * MIB)
    workers, last_id = claims_of_deaf_workers(rig)
    rig.replica.lose_leadership()
    assert workers[2].answer(last_id).unknown


def test_a_round_packs_about_one_full_entry():
    def proposals(*sizes):
        requests = [Request._make([None] * len(Request._fields)) for _ in sizes]
        tags = [
            Tag(0.0, request._replace(size=size))
            for request, size in zip(requests, sizes, strict=True)
        ]
        return [(None, None, tag) for tag in tags]

    assert count_for_round(proposals(3 * MIB, 100, 3 * MIB, 100)) == 2
    assert count_for_round(proposals(15 * MIB, 100)) == 1
    assert count_for_round([(None, None, None), *proposals(100, 100)]) == 3


def test_batches_with_refused_members_count_towards_the_size_of_a_round():
    waiting = []
    replica = SimpleNamespace(propose=lambda *proposal: waiting.append(proposal))
    request = Request._make([None] * len(Request._fields))._replace(size=3 * MIB)
    task = list(commands.SubmitTask(None, "scans"))
    refusals = [None, refuse(ErrorCode.NOT_FOUND, "refused")]
    for _ in range(2):
        batch = commands.SubmitTasks([task, task])
        propose_allowed(replica, refusals, None, Tag(0.0, request), batch)
    assert len(waiting) == 2
    assert count_for_round(waiting) == 1
