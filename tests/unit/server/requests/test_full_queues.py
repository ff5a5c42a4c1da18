"""The leader refuses submits to a full queue before the log, and only where that is certain."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.server.requests.full_queues import WATCH_SECS
from taskq import commands
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.settings import Settings
from taskq.messages.flow import Enqueue, NewTask
from taskq.messages.terms import PAST_CAPS
from taskq.results import Submitted
from tests.unit.server.rig import Rig, claim, submit, task_id


class FullQueue:
    """A server whose queue "q" holds its cap of tasks, and has just refused another."""

    def __init__(self, cap: int = 2) -> None:
        self.rig = Rig()
        self.replica = self.rig.replica
        self.peer = self.rig.peer()
        self.counted: list[dict[str, int]] = []
        self.rig.server.dispatcher.full_queues.on_refusals = self._count
        self.peer.ask(commands.PutQueue("q", max_waiting=cap))
        for number in range(1, cap + 2):
            self.peer.ask(submit(number))
        self.replica.entries.clear()

    def _count(self, by_queue) -> None:
        self.counted.append({name: refused.task_count for name, refused in by_queue.items()})

    def make_room(self, count: int) -> None:
        self.peer.ask(claim(max_tasks=count))
        self.replica.entries.clear()

    def logged_ids(self) -> list[int]:
        """Returns the numbers of the tasks whose submits have entered the log."""
        ids = []
        for entry in self.replica.entries:
            for command in entry:
                tasks = getattr(command, "tasks", [command])
                ids += [int.from_bytes(task[0], "big") for task in tasks]
        return ids


def new_task(number: int, queue: str = "q", **terms: str) -> NewTask:
    return NewTask(task_id(number), queue, terms=terms)


def outcomes(reply) -> list[str]:
    return ["ok" if ok else fields[0] for ok, fields in reply.answers]


@pytest.mark.parametrize(
    "command",
    [submit(10), Enqueue([new_task(10, lane="a")], atomic=True)],
    ids=["plain", "with terms"],
)
def test_a_single_submit_is_refused_before_the_log_and_counted(command):
    queue = FullQueue()
    refusal = queue.peer.ask(command)
    assert refusal.code == ErrorCode.QUEUE_FULL
    assert refusal.retry_after_ms > 0
    assert queue.logged_ids() == []
    assert queue.counted == [{"q": 1}]


def test_only_the_tasks_of_a_batch_that_fit_enter_the_log():
    queue = FullQueue()
    queue.make_room(1)
    reply = queue.peer.ask(commands.SubmitTasks([submit(10), submit(11), submit(12, "other")]))
    assert outcomes(reply) == ["ok", "QUEUE_FULL", "ok"]
    assert queue.logged_ids() == [10, 12]
    assert queue.counted == [{"q": 1}]


def test_an_atomic_batch_is_refused_whole_and_takes_no_room():
    queue = FullQueue()
    queue.make_room(1)
    refusal = queue.peer.ask(Enqueue([new_task(10), new_task(11)], atomic=True))
    assert refusal.code == ErrorCode.QUEUE_FULL
    assert queue.counted == [{"q": 2}]
    assert queue.peer.ask(submit(12)) == Submitted(task_id(12))
    assert queue.logged_ids() == [12]


def test_submits_on_their_way_through_the_log_take_room():
    queue = FullQueue()
    queue.make_room(1)
    queue.replica.held = True
    (request_id,) = queue.peer.send(submit(10))
    assert queue.peer.answer(request_id) is None
    assert queue.peer.ask(submit(11)).code == ErrorCode.QUEUE_FULL
    queue.replica.release()
    assert queue.logged_ids() == [10]


def test_a_repeat_of_an_applied_submit_succeeds():
    queue = FullQueue()
    assert queue.peer.ask(submit(1)) == Submitted(task_id(1))


def test_a_repeat_of_a_submit_that_is_still_in_the_log_succeeds():
    queue = FullQueue()
    queue.make_room(1)
    queue.replica.held = True
    queue.peer.send(submit(10))
    reconnected = queue.rig.peer()
    (request_id,) = reconnected.send(submit(10))
    queue.replica.release()
    assert reconnected.answer(request_id) == Submitted(task_id(10))


@pytest.mark.parametrize("terms", [{"unique": "key"}, {PAST_CAPS: "1"}])
def test_the_state_machine_decides_a_batch_with_a_unique_key_or_an_exemption(terms):
    queue = FullQueue()
    queue.peer.ask(Enqueue([new_task(10), new_task(11, **terms)]))
    assert queue.logged_ids() == [10, 11]


def test_an_invalid_task_gets_its_own_error():
    queue = FullQueue()
    reply = queue.peer.ask(Enqueue([new_task(10, limits="missing")]))
    assert outcomes(reply) == ["NOT_FOUND"]


def test_a_submit_behind_a_purge_of_its_connection_is_accepted():
    queue = FullQueue()
    queue.replica.held = True
    queue.peer.send(commands.PurgeQueue("q"))
    (request_id,) = queue.peer.send(submit(10))
    assert queue.peer.answer(request_id) is None
    queue.replica.release()
    assert queue.replica.machine.knows(task_id(10))


def test_a_leader_that_is_not_confirmed_reports_no_full_queue():
    queue = FullQueue()
    barriers = []
    queue.replica.read_barrier = lambda sink, tag: barriers.append((sink, tag))
    (request_id,) = queue.peer.send(submit(10))
    assert queue.peer.answer(request_id) is None
    ((sink, tag),) = barriers
    queue.replica.lose_leadership()
    sink.deliver(tag, refuse(ErrorCode.NO_LEADER, "deposed"))
    assert queue.peer.answer(request_id) is None  # it waits for the next leader
    assert queue.rig.server.forwarding.held_count == 1
    assert queue.counted == []


def test_a_queue_is_no_longer_watched_once_its_refusals_have_ended():
    queue = FullQueue()
    queue.rig.loop.advance(WATCH_SECS + 1)
    queue.peer.ask(submit(9, "other"))
    queue.peer.ask(submit(10))
    assert queue.logged_ids() == [9, 10]


TASKS = st.builds(
    lambda number, queue, lane, size, is_delayed: NewTask(
        task_id(number),
        queue,
        payload=bytes(size),
        delay_ms=10**8 * is_delayed,
        terms={"lane": lane} if lane else {},
    ),
    st.integers(1, 40),
    st.sampled_from(["capped", "lanes", "plain"]),
    st.sampled_from(["", "a", "b"]),
    st.sampled_from([0, 3_000]),
    st.booleans(),
)


@given(st.lists(st.lists(TASKS, min_size=1, max_size=8), max_size=12))
def test_every_answer_is_the_one_that_the_state_machine_would_give(batches):
    watching = Rig()
    logging_all = Rig()
    # This server never learns that a queue is full, so it leaves every decision to the log.
    full = logging_all.replica.machine.state.queues.full
    logging_all.replica._listeners.insert(0, lambda _applied: full.clear())
    replies = []
    for rig in (watching, logging_all):
        limits = Settings(queue_depth_threshold=9, queue_bytes_threshold=12_000, delayed_max=3)
        rig.replica.machine.state.settings = limits
        peer = rig.peer()
        peer.ask(commands.PutQueue("capped", max_waiting=3))
        peer.ask(commands.PutQueue("lanes", lane_max_waiting=2))
        answers = [peer.ask(Enqueue(batch)) for batch in batches]
        assert not any(isinstance(answer, Refusal) for answer in answers)
        replies.append([outcomes(answer) for answer in answers])
    assert replies[0] == replies[1]
