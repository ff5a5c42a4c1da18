"""Refusals at a cap are counted for each queue, and logged without a flood."""

from structlog.testing import capture_logs

from cluster.server.monitoring.refusals import LOGGED_QUEUE_COUNT_MAX, Refusals
from taskq import commands
from taskq.messages.flow import Enqueue, NewTask
from tests.unit.server.rig import Rig, submit, task_id


def counts_of(refusals):
    (family,) = refusals.collect()
    return {sample.labels["queue"]: sample.value for sample in family.samples}


async def test_each_queue_has_a_count_and_the_log_sums_up():
    rig = Rig()
    refusals = Refusals(rig.replica)
    rig.server.dispatcher.full_queues.on_refusals = refusals.add
    peer = rig.peer()
    peer.ask(commands.PutQueue("plain", max_waiting=1))
    peer.ask(commands.PutQueue("lanes", lane_max_waiting=1))
    peer.ask(submit(1, "uncapped"))
    assert counts_of(refusals) == {"plain": 0, "lanes": 0}
    with capture_logs() as lines:
        for number in range(10, 15):
            peer.ask(submit(number, "plain"))
        in_lane = [NewTask(task_id(number), "lanes", terms={"lane": "a"}) for number in (20, 21)]
        peer.ask(Enqueue(in_lane))
        assert [(line["queue"], line["count"]) for line in lines] == [("plain", 1)]
        refusals._log()  # as its timer does
    assert [(line["queue"], line["count"]) for line in lines[1:]] == [("plain", 3), ("lanes", 1)]
    assert counts_of(refusals) == {"plain": 4, "lanes": 1}


async def test_many_queues_share_a_line():
    rig = Rig()
    refusals = Refusals(rig.replica)
    peer = rig.peer()
    names = [f"q{number}" for number in range(LOGGED_QUEUE_COUNT_MAX + 3)]
    for name in names:
        peer.ask(commands.PutQueue(name, max_waiting=1))
    tasks = [NewTask(task_id(number), name) for number, name in enumerate(names * 2, 1)]
    with capture_logs() as lines:
        peer.ask(Enqueue(tasks))
    assert len(lines) == LOGGED_QUEUE_COUNT_MAX + 1
    assert (lines[-1]["queues"], lines[-1]["count"]) == (3, 3)
    assert counts_of(refusals) == dict.fromkeys(names, 1)
