"""A backlog of signals for workflows that read a few of them, and end."""

import json
import random

import pytest

from taskq import commands
from taskq.machine.steps import backlog, memory
from taskq.messages import steps
from taskq.messages.mailbox import Deliver, ReadAnswer
from taskq.messages.steps import StepResult, Timer
from tests.unit.machine.steps.runs import code


@pytest.fixture(autouse=True)
def small_portions(monkeypatch):
    monkeypatch.setattr(backlog, "PORTION_MIN", 3)


def send(runs, key, name="go"):
    return runs.do(Deliver(name, str(key), start=runs.new(queue="q", name="flow", unique="k")))


def unread(runs, run):
    page = runs.machine.ask(steps.ReadSteps(run.task_id))
    return [step.name for step in page.steps if step.number in page.unread]


def reads(signals):
    return [
        StepResult(f"read {one}", "wait", json.dumps({"signal": one}).encode()) for one in signals
    ]


def take(runs, run, count):
    """Reads so many signals, or all that there are. Returns their keys."""
    taken = []
    while len(taken) < count and (signals := unread(runs, run)[: count - len(taken)]):
        runs.put(run, *reads(signals))
        runs.settle()
        taken += [signal.partition("/")[2] for signal in signals]
    return taken


def behind(runs, count=20):
    """Returns the id of a completed workflow that stores a backlog, and the next one's run."""
    for key in range(count):
        send(runs, key)
    first = runs.run()
    take(runs, first, 1)
    runs.finish(first)
    run = runs.run()
    assert unread(runs, run) == ["go/1", "go/2", "go/3"]
    return first.task_id, run


def numbers(first, end):
    return [str(number) for number in range(first, end)]


@pytest.mark.lengthy
def test_a_signal_moves_a_few_times_however_long_the_backlog_is(runs):
    for key in range(60):
        send(runs, key)
    taken = []
    while len(taken) < 60:
        run = runs.run()
        taken += take(runs, run, 2)
        runs.finish(run)
    assert taken == numbers(0, 60)
    assert runs.stats().totals["signals"] < 3 * 60
    assert "unread_signals" not in runs.stats().totals


def test_new_signals_and_repeats_find_the_backlog(runs):
    store_id, run = behind(runs)
    assert send(runs, 20) == (run.task_id, False)
    assert send(runs, 10) == (run.task_id, True)
    assert runs.machine.ask(ReadAnswer(run.task_id, "go", "20")).outcome == ""
    assert take(runs, run, 99) == numbers(1, 21)
    assert runs.machine.ask(ReadAnswer(store_id, "go", "20")).task_id == run.task_id


def test_a_signal_to_the_id_does_not_overtake(runs):
    _, run = behind(runs)
    assert code(runs.signal(run.task_id, "20")) == "TOO_MANY_REQUESTS"
    assert code(runs.signal(run.task_id, "20")) is None
    assert take(runs, run, 99) == numbers(1, 21)


def test_the_workflow_has_a_signal_of_every_name(runs):
    _, run = behind(runs)
    send(runs, "now", name="stop")
    assert unread(runs, run)[-1] == "stop/now"


def test_no_timeout_and_no_close_comes_before_the_backlog(runs):
    _, run = behind(runs)
    closing = StepResult("go/(closed)", "(close)", b"%d/go" % runs.load(run).last)
    runs.put(run, *reads(unread(runs, run)), closing, timers=[Timer("timeout")])
    runs.settle()
    found = runs.steps(run.task_id)
    assert "go/(closed)" not in found
    assert found["go/4"].number < found["timeout"].number


def test_a_workflow_that_passes_its_signals_over_gets_further_ones(runs):
    _, run = behind(runs)
    runs.suspend(run, note='the signal "go"')
    assert len(unread(runs, runs.run())) == 6


def test_a_cancellation_leaves_the_backlog_unread(runs):
    store_id, run = behind(runs)
    runs.cancel(run.task_id, force=True)
    runs.settle()
    assert runs.stats().totals["unread_signals"] == 19
    assert runs.machine.ask(ReadAnswer(store_id, "go", "19")).outcome == "failed"
    assert runs.claim(1, "q") == []


def test_the_backlog_counts_towards_the_limit_of_signals(runs, monkeypatch):
    behind(runs)
    monkeypatch.setattr(steps, "STEP_COUNT_MAX", 40)
    assert [code(send(runs, key)) for key in (20, 21)] == [None, "QUEUE_FULL"]


@pytest.mark.lengthy
@pytest.mark.parametrize("seed", range(4))
def test_order_survives_retention_deaths_and_short_entries(runs, monkeypatch, seed):
    chance = random.Random(seed)
    monkeypatch.setattr(memory, "WORK_MAX", chance.choice([9, 30, 1_000]))
    runs.configure(retention_size_max=chance.choice([1, 1 << 30]))
    sent = []
    taken = []
    for round_number in range(500):
        for _ in range(chance.choice([0, 0, 3, 15]) if round_number < 12 else 0):
            if code(send(runs, len(sent), chance.choice(["go", "go", "stop"]))) is None:
                sent.append(str(len(sent)))
        if chance.random() < 0.3:
            runs.do(commands.Retain())
        runs.wait(1)
        for run in runs.claim(1, "q"):
            signals = unread(runs, run)[: chance.choice([1, 2, 9])]
            runs.put(run, *reads(signals))
            taken += [signal.partition("/")[2] for signal in signals]
            if chance.random() < 0.1:
                runs.do(commands.TaskResult(run.task_id, run.token, False, None, "no", False))
                runs.do(commands.RedriveDead([run.task_id]))
            else:
                runs.finish(run)
        if round_number >= 12 and len(taken) == len(sent):
            break
    runs.settle()
    assert taken == sent
