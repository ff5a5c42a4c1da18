"""Why a task waits, where the reason is the node: nobody leads, the disk is full."""

from typing import Any

from taskq import commands
from taskq.errors import ErrorCode, refuse
from tests.unit.server.rig import Rig, claim, submit, task_id

FULL = refuse(ErrorCode.DISK_FULL, "the disk is nearly full", 1_000)


def codes(peer: Any, *numbers: int) -> list[str]:
    asked = commands.ExplainTasks([task_id(number) for number in numbers], stale=True)
    return [cause.code for cause in peer.ask(asked).causes]


def test_without_a_leader_nothing_is_handed_out() -> None:
    rig = Rig()
    peer = rig.peer()
    peer.ask(claim(1, wait_ms=0))
    for number in (1, 2, 3):
        peer.ask(submit(number))
    peer.ask(claim(2, wait_ms=0, max_tasks=1))
    peer.ask(commands.CancelTask(task_id(3)))
    assert codes(peer, 1, 2, 3) == ["running", "queued", ""]
    rig.replica.follow("")
    assert codes(peer, 1, 2, 3) == ["running", "no_leader", ""]
    described = peer.ask(commands.DescribeTask(task_id(2), stale=True))
    assert described.causes[0].code == "no_leader"


def test_a_full_disk_is_named_where_all_workers_are_busy() -> None:
    rig = Rig()
    peer = rig.peer()
    peer.ask(claim(1, wait_ms=0))
    peer.ask(submit(1))
    peer.ask(submit(2))
    rig.replica.full = FULL
    assert codes(peer, 2) == ["queued"], "a worker is free, and takes it"
    peer.ask(claim(2, wait_ms=0, max_tasks=1))
    assert codes(peer, 1, 2) == ["running", "disk_full"]
    rig.replica.full = None
    assert codes(peer, 1, 2) == ["running", "queued"]


def test_a_claim_that_waits_says_which_queues_its_worker_serves() -> None:
    peer = Rig().peer()
    peer.ask(commands.RegisterWorker(b"w" * 16))
    peer.send(claim(1, "q", "r", worker=b"w" * 16))
    peer.ask(commands.PauseQueue("q"))
    peer.ask(submit(1, "s"))
    (cause,) = peer.ask(commands.ExplainQueues(["s"])).causes
    assert (cause.code, cause.workers, cause.unheard) == ("no_worker", 0, False)
