"""The races around a closing signal, in the order of the log."""

from string import ascii_letters

import pytest

from taskq import commands
from taskq.machine.steps import backlog, memory
from taskq.messages.mailbox import Deliver, DeliverFromRun, ReadAnswer
from taskq.messages.steps import VALUE_SIZE_MAX, Restart, StepResult, Timer
from tests.unit.machine.steps.runs import code


def sending(runs, key, value=b"", **terms):
    return Deliver("go", key, value, start=runs.new(queue="q", name="flow", unique="k", **terms))


def closing(seen):
    return StepResult("go/(closed)", "(close)", b"%d/go" % seen)


def looping(runs, **terms):
    """The run of a workflow whose loop has read its first signal."""
    runs.do(sending(runs, "first", **terms))
    runs.put(run := runs.run(), StepResult("read", "wait", b'{"signal": "go/first"}'))
    return run


def keys_of(runs, task_id):
    return [one.name[3:] for one in runs.steps(task_id).values() if one.kind == "signal"]


@pytest.mark.parametrize(("name", "refusal"), [("go", None), ("other", "WRONG_STATE")])
def test_only_a_newer_signal_of_its_name_prevents_a_close(runs, name, refusal):
    run = looping(runs)
    seen = runs.load(run).last
    runs.signal(run.task_id, name=name)
    runs.put(run, closing(seen))
    assert code(runs.signal(run.task_id, "2")) == refusal


def test_a_refused_signal_starts_nothing(runs):
    assert code(runs.do(sending(runs, "1", bytes(VALUE_SIZE_MAX + 1)))) == "PAYLOAD_TOO_LARGE"
    assert runs.stats().totals["submitted"] == 0


def test_a_workflow_that_is_being_cancelled_gets_a_successor(runs):
    run = looping(runs)
    runs.cancel(run.task_id)
    assert runs.do(sending(runs, "1")).task_id != run.task_id


def test_unique_for_allows_no_second_workflow(runs):
    run = looping(runs, unique_for_ms=60_000)
    runs.do(sending(runs, "unread"))
    runs.put(run, closing(runs.load(run).last))
    assert code(runs.do(sending(runs, "1"))) == "WRONG_STATE"
    runs.finish(run)
    assert code(runs.do(sending(runs, "1"))) == "WRONG_STATE"
    assert runs.machine.ask(ReadAnswer(run.task_id, "go", "unread")).outcome == "failed"
    assert runs.stats().totals["submitted"] == 1


@pytest.mark.parametrize("work_max", [3, 1_000])
def test_no_signal_overtakes_those_that_are_handed_on(runs, monkeypatch, work_max):
    monkeypatch.setattr(memory, "WORK_MAX", work_max)
    run = looping(runs)
    runs.do(*[sending(runs, key) for key in "123"])
    runs.do(commands.TaskResult(run.task_id, run.token, True), sending(runs, "4"))
    assert runs.machine.ask(ReadAnswer(run.task_id, "go", "3")).outcome == ""
    runs.settle()
    heir = runs.do(sending(runs, "4")).task_id
    assert keys_of(runs, heir) == list("1234")
    assert runs.machine.ask(ReadAnswer(run.task_id, "go", "3")).task_id == heir


def handing_on(runs, monkeypatch, keys):
    """The run of the next workflow, which has only the first few of these signals yet."""
    monkeypatch.setattr(backlog, "PORTION_MIN", 2 * len(keys))
    run = looping(runs)
    runs.do(*[sending(runs, key) for key in keys])
    monkeypatch.setattr(runs.machine.state.memory(memory.Workflows), "work_left", 24)
    monkeypatch.setattr(memory, "WORK_MAX", 24)
    runs.finish(run)
    heir = runs.run()
    assert 1 < len(keys_of(runs, heir.task_id)) < len(keys)
    return heir


def test_signals_keep_their_order_if_their_next_receiver_ends_at_once(runs, monkeypatch):
    heir = handing_on(runs, monkeypatch, ascii_letters)
    runs.put(heir, StepResult("read", "wait", b'{"signal": "go/a"}'))
    runs.finish(heir)
    while code(reply := runs.do(sending(runs, "0"))):
        runs.wait(1)
    assert "".join(keys_of(runs, reply.task_id)) == ascii_letters[1:] + "0"


def test_a_receiver_that_dies_at_once_gets_the_rest_for_its_redrive(runs, monkeypatch):
    heir = handing_on(runs, monkeypatch, ascii_letters)
    runs.do(commands.TaskResult(*heir[:2], False, None, "no", False))
    runs.settle()
    assert "".join(keys_of(runs, heir.task_id)) == ascii_letters


def test_an_earlier_dead_letter_cannot_take_the_key_of_an_open_mailbox(runs):
    first = looping(runs)
    runs.put(first, closing(runs.load(first).last))
    runs.do(commands.TaskResult(*first[:2], False, None, "no", False))
    runs.do(sending(runs, "1"))
    second = runs.run()
    runs.do(commands.TaskResult(*second[:2], False, None, "no", False))
    reply = runs.do(commands.RedriveDead([first.task_id, second.task_id]))
    assert [is_done for is_done, _ in reply[0]] == [False, True]


def test_no_signal_overtakes_those_that_are_taken_back(runs, monkeypatch):
    monkeypatch.setattr(memory, "WORK_MAX", 3)
    run = looping(runs)
    runs.put(run, closing(runs.load(run).last))
    runs.do(*[sending(runs, key) for key in "123"])
    runs.do(Restart(run.task_id, run.token, b"", [1]))
    for key in "456789":
        runs.do(sending(runs, key), commands.Advance())
    runs.settle()
    assert keys_of(runs, run.task_id) == list("123456789")


def test_a_workflow_cannot_ask_itself(runs):
    run = looping(runs)
    asking = DeliverFromRun(run.task_id, run.token, *sending(runs, "1")[:5], Timer("answer", 9))
    assert "cannot ask itself" in runs.do(asking).message


def test_a_workflow_cannot_ask_one_that_needs_its_slot(runs):
    ordered = {"lane": "l", "lane_concurrency": 1, "until_end": 1}
    run = runs.start(**ordered)
    asking = DeliverFromRun(*run[:2], *sending(runs, "1", **ordered)[:5], Timer("answer", 9))
    assert "until_end" in runs.do(asking).message


def test_signals_are_handed_on_in_a_full_cluster(runs):
    run = looping(runs)
    runs.do(sending(runs, "1"))
    runs.submit(b"", queue="other")
    runs.configure(queue_depth_threshold=1)
    runs.finish(run)
    assert keys_of(runs, runs.run().task_id) == ["1"]


def test_a_task_that_replaces_another_gets_its_signals(runs):
    runs.do(sending(runs, "1"))
    assert keys_of(runs, runs.start(unique="k", on_conflict="replace").task_id) == ["1"]


def test_a_dead_task_keeps_its_keys(runs):
    run = looping(runs)
    runs.do(commands.TaskResult(*run[:2], False, None, "no", False))
    runs.now += 86_400_000
    runs.do(commands.Retain())
    assert runs.do(sending(runs, "first")) == (run.task_id, True)


@pytest.mark.parametrize("how", ["closed", "followed"])
def test_a_dead_task_that_would_not_get_the_signal_is_no_obstacle(runs, how):
    run = looping(runs)
    if how == "closed":
        runs.put(run, closing(runs.load(run).last))
    runs.do(commands.TaskResult(*run[:2], False, None, "no", False))
    if how == "followed":
        runs.put(following := runs.start(unique="k"), StepResult("step", "step"))
        runs.finish(following)
    assert runs.do(sending(runs, "1")).task_id != run.task_id
