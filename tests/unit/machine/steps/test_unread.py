"""Signals that a task leaves unread, and the keys of those that a restart drops."""

import json

import pytest

from taskq import commands
from taskq.machine.steps import memory
from taskq.machine.steps.records import KEY_SIZE
from taskq.messages import steps
from taskq.messages.actions import ActOnIds
from taskq.messages.steps import ReadSteps, RedriveFrom, Restart, StepResult
from tests.unit.machine.steps.runs import HOUR, Runs


def read(key, kind="wait"):
    return StepResult(f"wait {key}", kind, json.dumps({"signal": f"go/{key}"}).encode())


def unread(runs, task_id):
    page = runs.machine.ask(ReadSteps(task_id))
    return [step.name for step in page.steps if step.number in page.unread]


def with_signals(runs, keys, **fields):
    run = runs.start(**fields)
    for key in keys:
        runs.signal(run.task_id, key)
    return run


def restart(runs, run, *keys):
    found = runs.steps(run.task_id)
    runs.do(Restart(*run[:2], b"", [found[f"go/{key}"].number for key in keys]))
    runs.settle()
    return runs.run()


def raise_level(runs):
    runs.level = 4
    runs.do(commands.RaiseLevel(4))


def test_a_signal_that_comes_after_the_last_read(runs):
    run = with_signals(runs, ["1", 'é"\U0001f600'])
    runs.put(run, read("1"), read('é"\U0001f600', "first"))
    runs.signal(run.task_id, "late")
    assert runs.status(run.task_id).unread_signals == 0
    assert runs.finish(run).unread_signals == runs.finish(run).unread_signals == 1
    assert runs.status(run.task_id).unread_signals == runs.stats().totals["unread_signals"] == 1
    assert unread(runs, run.task_id) == ["go/late"]


def test_none_is_left(runs):
    run = with_signals(runs, "1")
    runs.put(run, read("1"))
    assert runs.finish(run).unread_signals == runs.status(run.task_id).unread_signals == 0
    assert "unread_signals" not in runs.stats().totals


@pytest.mark.parametrize("end", ["dead", "cancelled", "forced", "expired"])
def test_every_end_counts_them(runs, end):
    task_id = runs.new_id(name="flow", ttl_ms=5)
    runs.signal(task_id)
    if end == "dead":
        failure = commands.TaskResult(*runs.run()[:2], False, None, "Broken", False)
        assert runs.do(failure).unread_signals == 1
    elif end == "cancelled":
        assert runs.suspend(runs.run(), cancelled=True).unread_signals == 1
    elif end == "forced":
        runs.cancel(runs.run().task_id, force=True)
    else:
        runs.wait(5)
    assert runs.status(task_id).unread_signals == runs.stats().totals["unread_signals"] == 1


@pytest.mark.parametrize(
    "value",
    [None, b"[" * 9_999, b'{"timer": "go/1"}', b'{"signal": "go/2"}', b'{"signal": "\\ud800"}',
     b'{"signal": "\xff"}', b'{"signal": "\\x"}', b'{"signal": 1}'],
    ids=range(8),
)  # fmt: skip
def test_other_values_read_nothing(runs, value):
    run = with_signals(runs, "1")
    runs.put(run, StepResult("wait", "wait", value), read("1", "step"))
    assert runs.finish(run).unread_signals == 1


def test_a_signal_is_unread_again_if_its_wait_is_dropped(runs):
    run = with_signals(runs, "123")
    runs.put(run, read("1"), read("2"))
    runs.bury(run)
    assert runs.status(run.task_id).unread_signals == 1
    runs.do(RedriveFrom(run.task_id, "wait 2"))
    assert runs.status(run.task_id).unread_signals == 0
    assert runs.finish(runs.run()).unread_signals == 2
    assert unread(runs, run.task_id) == ["go/2", "go/3"]


def test_a_restart_keeps_the_count(runs):
    run = with_signals(runs, "1234")
    runs.put(run, read("1"))
    run = restart(runs, run, "1", "2")
    runs.put(run, read("3"))
    assert runs.finish(run).unread_signals == 1
    assert unread(runs, run.task_id) == ["go/4"]


@pytest.mark.parametrize(("work_max", "told"), [(1_000, 2), (3, 0)])
def test_signals_that_were_read_below_level_4(monkeypatch, work_max, told):
    monkeypatch.setattr(memory, "WORK_MAX", work_max)
    runs = Runs(level=3)
    run = with_signals(runs, "1234")
    runs.put(run, read("1"), *"abcdef", read("2"))
    raise_level(runs)
    runs.signal(run.task_id, "5")
    runs.put(run, read("3"))
    assert unread(runs, run.task_id) == []
    assert runs.finish(run).unread_signals == told
    runs.settle()
    assert runs.status(run.task_id).unread_signals == runs.stats().totals["unread_signals"] == 2
    assert unread(runs, run.task_id) == ["go/4", "go/5"]


def forget(runs):
    """Lets the repeat window pass."""
    runs.wait(10)
    runs.do(commands.Retain())


@pytest.mark.parametrize(("level", "is_known"), [(3, False), (4, True)])
def test_a_key_counts_once_across_restarts(level, is_known):
    runs = Runs(level=level)
    runs.configure(dedup_window_ms=10)
    run = restart(runs, restart(runs, with_signals(runs, "1"), "1"))
    assert runs.signal(run.task_id, "1").known
    forget(runs)
    assert runs.signal(run.task_id, "1").known is is_known


def test_older_keys_stay_for_the_repeat_window(runs, monkeypatch):
    monkeypatch.setattr(steps, "SIGNAL_KEY_COUNT_MAX", 2)
    runs.configure(dedup_window_ms=10)
    run = restart(runs, with_signals(runs, "123"), *"123")
    assert runs.stats().step_size == 2 * KEY_SIZE
    assert runs.signal(run.task_id, "1").known
    forget(runs)
    assert [runs.signal(run.task_id, key).known for key in "123"] == [False, True, True]


def test_keys_are_deleted_with_their_task_in_pieces(monkeypatch):
    monkeypatch.setattr(memory, "WORK_MAX", 3)
    runs = Runs()
    run = restart(runs, with_signals(runs, "123456789"), *"123456789")
    runs.suspend(run, pause_ms=HOUR)
    runs.do(ActOnIds("delete", [run.task_id]))
    assert runs.settle() > 2
    assert (runs.step_keys(), runs.stats().step_size) == ([], 0)
