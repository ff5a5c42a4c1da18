"""A request past a limit is refused at once and by name, and its connection stays in use."""

import pytest

from taskq import commands
from taskq.client.calls.batch import batch_answers
from taskq.errors import Refusal
from taskq.limits import KIB, MIB
from taskq.messages.flow import Enqueue, NewTask
from taskq.messages.maps import SetKey
from taskq.messages.steps import Restart, Signal
from tests.unit.server.requests.test_large_requests import Nobody
from tests.unit.server.rig import Rig, claim, submit, task_id

HUGE = bytes(5 * MIB)
MANY_HEADERS = {str(number): "" for number in range(500)}
READ_SIZE = 256 * KIB


@pytest.mark.parametrize(
    ("command", "limit"),
    [
        (claim(1, *["q"] * 5_000), "queues: must be an array of 1 to 100 "),
        (commands.Heartbeat(task_id(1), [1] * 50_000), "tokens: must be an array of 0 to 10000 "),
        (submit(1, headers=MANY_HEADERS), "headers: must be a map of at most 32 "),
        (
            commands.SubmitTasks([submit(1), submit(2, headers=MANY_HEADERS)]),
            "tasks[1].headers: must be a map of at most 32 ",
        ),
        (Restart(task_id(1), 1, HUGE, [1] * 5_000), "read: must have at most 2000 items"),
    ],
    ids=["queues", "tokens", "headers", "headers in a batch", "long list in a large request"],
)
def test_a_request_far_past_a_limit_is_refused_alone(command, limit):
    peer = Rig().peer()
    before, refused, after = peer.send(submit(8), command, submit(9))
    assert limit in peer.answer(refused).message
    assert peer.answer(before).task_id == task_id(8)
    assert peer.answer(after).task_id == task_id(9)
    assert not peer.pipe.closing


def rig_with_a_log_that_takes_nothing(monkeypatch: pytest.MonkeyPatch) -> Rig:
    rig = Rig()
    monkeypatch.setattr(rig.replica, "propose", lambda *_: pytest.fail("it entered the log"))
    return rig


@pytest.mark.parametrize(
    "command",
    [
        submit(1, payload=HUGE),
        Enqueue([NewTask(task_id(1), "q"), NewTask(task_id(2), "q", payload=HUGE)], atomic=True),
        commands.TaskResult(task_id(1), 1, True, HUGE),
        SetKey("map", "key", HUGE),
        Signal(task_id(1), "name", value=HUGE),
    ],
    ids=lambda command: type(command).__name__,
)
def test_a_huge_value_is_refused_without_entering_the_log(command, monkeypatch):
    refusal = rig_with_a_log_that_takes_nothing(monkeypatch).peer().ask(command)
    assert isinstance(refusal, Refusal)
    assert refusal.code.endswith("_TOO_LARGE")


def test_a_batch_of_huge_values_is_refused_member_by_member(monkeypatch):
    batch = commands.SubmitTasks([submit(1, payload=HUGE)])
    reply = rig_with_a_log_that_takes_nothing(monkeypatch).peer().ask(batch)
    (error,) = batch_answers(batch, reply)
    assert "payload_size_max" in error.message


def test_a_batch_with_a_huge_value_submits_its_other_tasks():
    batch = commands.SubmitTasks([submit(1, payload=HUGE), submit(2)])
    refused, submitted = batch_answers(batch, Rig().peer().ask(batch))
    assert refused.code == "PAYLOAD_TOO_LARGE"
    assert submitted.task_id == task_id(2)


def test_a_repeated_submit_succeeds_after_the_limit_was_lowered():
    rig = Rig()
    peer = rig.peer()
    for size_max in (len(HUGE), MIB):
        rig.replica.propose(commands.Configure({"payload_size_max": size_max}), Nobody(), None)
        assert peer.ask(submit(1, payload=HUGE)).task_id == task_id(1)


def test_a_request_above_the_memory_limit_of_the_node_is_read_to_its_end():
    peer = Rig(connection_size_max=64 * KIB, node_size_max=256 * KIB).peer()
    request_id, frame = peer.connection.request(submit(1, payload=HUGE))
    for start in range(0, len(frame), READ_SIZE):
        assert not peer.pipe.paused
        peer.receive(frame[start : start + READ_SIZE])
    assert peer.answer(request_id).code == "PAYLOAD_TOO_LARGE"
