"""How far a queue is behind."""

import random

import pytest

from taskq import commands
from taskq.machine.records import keys
from taskq.machine.store.task import READY
from tests.unit.machine.steps.runs import Runs
from tests.unit.machine.whole import tasks_of


@pytest.fixture
def runs():
    return Runs(restart_every=50)


def behind(runs, after_ms=0):
    runs.now += after_ms
    runs.do(commands.Advance())
    return runs.machine.ask(commands.ListQueues()).queues[0].oldest_ready_ms


def test_delays_retries_and_deaths_do_not_count(runs):
    task_id = runs.new_id(delay_ms=60_000, backoff_ms=10_000)
    assert [behind(runs, ms) for ms in (59_000, 1_000, 7)] == [0, 0, 7]
    runs.fail(runs.run())
    assert [behind(runs, ms) for ms in (1_000, 20_000, 5)] == [0, 0, 5]
    runs.bury(runs.run())
    assert behind(runs, 9_000) == 0
    runs.act("redrive", task_id)
    assert behind(runs, 3) == 3


@pytest.mark.parametrize("ageing_ms", [0, 60_000])
def test_younger_tasks_of_higher_priorities_hide_nothing(runs, ageing_ms):
    runs.do(commands.CreateQueue("q", ageing_ms))
    runs.submit(priority=1)
    runs.wait(5_000)
    for priority in range(100, 140):
        runs.submit(priority=priority)
    assert behind(runs) == 5_000


def test_a_debounce_does_not_make_a_ready_task_younger(runs):
    runs.submit(unique="k", debounce_ms=1)
    assert [behind(runs, ms) for ms in (1, 5_000)] == [0, 5_000]
    runs.submit(unique="k", debounce_ms=1)
    assert behind(runs) == 5_000


def test_the_oldest_may_be_in_the_last_of_many_lanes(runs):
    first = [runs.new_id(lane=number) for number in range(200)]
    runs.submit(lane="last")
    runs.wait(5_000)
    for number in range(200):
        runs.submit(lane=number)
    runs.act("cancel", *first)
    assert behind(runs) == 5_000


@pytest.mark.parametrize("terms", [{}, {"lane": "a"}])
@pytest.mark.parametrize("count", [1, 60])
def test_woken_workflows_at_the_front_hide_nothing(runs, count, terms):
    sleepers = [runs.sleeper(**terms) for _ in range(count)]
    for _ in range(5):
        runs.wait(1_000)
        runs.submit(name="flow", **terms)
    for task_id in sleepers:
        runs.signal(task_id)
    assert behind(runs, 1) == 4_001


def test_it_reads_no_backlog_and_nothing_while_the_queue_stands_still(runs):
    runs.fill(500)
    for most in (5, 0):
        runs.view.reads = 0
        runs.machine.ask(commands.ListQueues())
        assert runs.view.reads <= most


@pytest.mark.parametrize(("ageing_ms", "step_ms"), [(0, 1_000), (50, 1_000), (50, 300)])
def test_it_is_the_age_that_a_look_at_all_tasks_finds(runs, ageing_ms, step_ms):
    runs.do(commands.CreateQueue("q", ageing_ms))
    pick = random.Random(step_ms + ageing_ms).choice
    for _ in range(60):
        terms = pick([{}, {"lane": "a"}, {"lane": "b"}])
        runs.submit(priority=pick([1, 150, 255]), delay_ms=pick([0, 2_500]), backoff_ms=20, **terms)
        for run in runs.claim(pick([1, 1, 3])):
            pick([runs.complete, runs.fail, lambda one: runs.do(commands.Nack(*one[:2]))])(run)
        found, now = behind(runs, step_ms), runs.machine.wall_ms
        ready = [one for one in tasks_of(runs.view) if one.state == READY]
        since = min([now, *(one.moved_wall or one.submitted_wall for one in ready)])
        assert since - since % 1_000 <= now - found <= since


def test_workflows_that_wake_in_reverse_order(runs):
    for task_id in reversed([runs.sleeper() for _ in range(50)]):
        runs.signal(task_id)
        runs.wait(1_000)
    assert behind(runs) == 50_000


def test_tasks_from_before_the_upgrade_count():
    runs = Runs(level=3)
    ids = [runs.new_id(priority=1)]
    assert behind(runs, 2_000) == 2_000
    ids.append(runs.new_id(lane="a"))
    runs.level = 4
    runs.do(commands.RaiseLevel(4))
    for _ in range(2):
        ids.append(runs.new_id())
        runs.wait(2_000)
    for task_id, age in zip(ids, (6_000, 4_000, 4_000, 2_000), strict=True):
        assert behind(runs) == age
        runs.cancel(task_id)
    assert behind(runs) == 0
    assert not runs.view.scan(keys.READY_TIMES, None, 1)
