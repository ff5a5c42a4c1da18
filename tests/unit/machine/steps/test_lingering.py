"""When a run may keep its lease while it waits for a signal or a child."""

import pytest

from taskq import commands
from taskq.machine.steps.lingering import RUN_AGE_MS_MAX
from taskq.messages.flow import BlockTasks, PutLimit
from taskq.messages.steps import LoadSteps


def waiting_read(runs, **fields):
    """Returns the read of a run that has received one signal, and waits for the next."""
    run = runs.start(**fields)
    runs.put(run, "first")
    runs.signal(run.task_id)
    return LoadSteps(run.task_id, run.token, wait_ms=100, known_count=1, yields_to=["other"])


def read_for_child(runs, ended_count=1):
    """Returns the read of a run that waits for its last child. The earlier ones have ended."""
    run = runs.start()
    for number in range(ended_count):
        runs.put(run, children=[runs.child(f"child {number}")])
        runs.finish(runs.run("children"))
    runs.put(run, children=[runs.child("last")])
    return LoadSteps(run.task_id, run.token, wait_ms=100, known_count=ended_count)


def lingers(runs, read):
    may_linger = runs.machine.ask(read).may_linger
    assert bool(runs.machine.awaited(read)) == may_linger
    return may_linger


def test_a_signal_ends_the_wait(runs):
    read = waiting_read(runs, unique="cart")
    assert lingers(runs, read)
    runs.signal(read.task_id, "2")
    assert not runs.machine.awaited(read)
    assert runs.machine.ask(read).may_linger


def test_the_end_of_a_child_ends_the_wait(runs):
    read = read_for_child(runs)
    awaited_keys = set(runs.machine.awaited(read))
    assert lingers(runs, read)
    runs.finish(runs.run("children"))
    assert awaited_keys & runs.applied.written
    assert not runs.machine.awaited(read)
    assert runs.machine.ask(read).may_linger


def test_a_run_without_signals_or_ended_children_does_not_linger(runs):
    assert not lingers(runs, read_for_child(runs, ended_count=0))


def test_a_parent_yields_to_its_child_until_another_worker_claims_it(runs):
    read = read_for_child(runs)._replace(yields_to=["children"])
    assert not lingers(runs, read)
    runs.run("children")
    assert lingers(runs, read)


@pytest.mark.parametrize("command", [commands.PauseQueue("q"), BlockTasks("flow")])
def test_a_pause_or_a_block_ends_lingering(runs, command):
    read = waiting_read(runs)
    runs.do(command)
    assert not lingers(runs, read)


def test_a_run_yields_only_to_tasks_that_its_worker_could_start(runs):
    read = waiting_read(runs)
    runs.submit(b"", queue="unserved")
    assert lingers(runs, read)
    runs.submit(b"", queue="other")
    assert not lingers(runs, read)
    runs.do(commands.PauseQueue("other"))
    assert lingers(runs, read)


@pytest.mark.parametrize("terms", [{"lane": "ann"}, {"limits": "api"}])
def test_a_run_with_a_lane_or_a_limit_does_not_linger(runs, terms):
    runs.do(PutLimit("api", concurrency=5))
    assert not lingers(runs, waiting_read(runs, **terms))


@pytest.mark.parametrize(("timeout_ms", "age_ms"), [(None, RUN_AGE_MS_MAX), (10_000, 200)])
def test_only_a_young_run_lingers(runs, timeout_ms, age_ms):
    read = waiting_read(runs, timeout_ms=timeout_ms)
    runs.wait(age_ms - 20)
    runs.submit(b"", queue="unserved")  # Only an entry advances the time.
    assert lingers(runs, read)
    runs.wait(40)
    runs.signal(read.task_id, "2")
    assert not lingers(runs, read)
