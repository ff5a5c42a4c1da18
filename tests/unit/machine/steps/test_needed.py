"""The task that awaited ones need, and its claim out of turn."""

import pytest

from taskq import commands
from taskq.machine.steps.needed import WORK_MAX
from taskq.messages.flow import BlockTasks, PutLimit
from taskq.messages.mailbox import DeliverFromRun
from taskq.messages.needed import ClaimById, FindNeededTask
from taskq.messages.steps import Timer
from tests.unit.machine.flow.twins import WORKER
from tests.unit.machine.steps.runs import HOUR, code


def needed(runs, *task_ids, queues=("q",)):
    return runs.machine.ask(FindNeededTask(list(task_ids), list(queues))).task_id


def ids_of(tasks):
    return [task.task_id for task in tasks]


@pytest.mark.parametrize("terms", [{}, {"lane": "a"}])
def test_a_claim_by_id_passes_the_backlog_and_leaves_its_order(runs, terms):
    ids = runs.fill(4, **terms)
    assert needed(runs, ids[2]) == ids[2]
    (run,) = runs.claim_by_id(ids[2])
    assert needed(runs, ids[2]) is None
    assert runs.claim_by_id(ids[2]) == []
    runs.do(commands.Nack(run.task_id, run.token))
    assert ids_of(runs.claim()) == ids


def test_a_repeated_claim_returns_the_same_lease(runs):
    command = ClaimById(WORKER, 100, 100, ["q"], runs.submit().task_id)
    first = runs.do(command)
    assert len(first.tasks) == 1
    assert runs.do(command) == first
    assert code(runs.do(command._replace(lowest_unanswered=101))) == "INVALID_REQUEST"


@pytest.mark.parametrize(
    "obstacle", [commands.PauseQueue("q"), BlockTasks("mail"), PutLimit("smtp", concurrency=1)]
)
def test_what_holds_a_task_back_still_does(runs, obstacle):
    runs.do(PutLimit("smtp", concurrency=2))
    _, second = runs.fill(2, name="mail", limits="smtp")
    runs.run()
    assert needed(runs, second) == second
    runs.do(obstacle)
    assert needed(runs, second) is None
    assert runs.claim_by_id(second) == []


def test_only_tasks_of_the_given_queues_are_taken(runs):
    task_id = runs.submit(queue="other").task_id
    assert needed(runs, task_id) is None
    assert runs.claim_by_id(task_id) == []


def test_a_lane_with_a_concurrency_keeps_its_order(runs):
    first = runs.submit(name="debit", lane="a", lane_concurrency=1).task_id
    second = runs.submit(name="credit", lane="a", lane_concurrency=1).task_id
    assert runs.claim_by_id(second) == []
    assert needed(runs, second) == first
    runs.complete(*runs.claim_by_id(first))
    assert needed(runs, second) == second


def test_a_task_needs_the_one_that_keeps_its_slot(runs):
    terms = {"lane": "a", "lane_concurrency": 1, "until_end": 1}
    child = runs.child("part", "q")
    runs.parent_of(child, **terms)
    assert needed(runs, runs.submit(**terms).task_id) == child.task.id


def test_a_successor_needs_the_holder_of_its_key(runs):
    child = runs.child("part", "q")
    runs.parent_of(child, unique="k")
    successor = runs.submit(unique="k", debounce_ms=1).task_id
    assert needed(runs, successor) == child.task.id


def test_a_workflow_needs_its_descendants_in_any_queue(runs):
    parent = runs.parent_of(runs.child("middle"))
    assert needed(runs, parent) is None
    leaf = runs.child("leaf", "q")
    runs.suspend(runs.run("children"), 1, children=[leaf])
    assert needed(runs, runs.sleeper(queue="naps"), parent) == leaf.task.id


def test_a_workflow_needs_the_receiver_of_its_ask(runs):
    asker = runs.start()
    receiver = runs.new(name="flow", unique="k")
    ask = Timer("answer", HOUR)
    runs.do(DeliverFromRun(asker.task_id, asker.token, "go", "1", b"", start=receiver, ask=ask))
    runs.put(asker, *"abcdefghij")
    runs.suspend(asker)
    assert needed(runs, asker.task_id) == receiver.id


@pytest.mark.lengthy
def test_a_search_is_bounded(runs):
    runs.restart_every = 100
    parents = [
        runs.parent_of(*[runs.child(str(number)) for number in range(400)]) for _ in range(6)
    ]
    before = runs.view.reads
    assert needed(runs, *parents) is None
    assert runs.view.reads - before < 2.5 * WORK_MAX
