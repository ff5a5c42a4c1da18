"""Large ended tasks and large values of maps give way to each other, and never to small ones."""

import pytest

from taskq import commands, levels
from taskq.limits import MIB
from taskq.machine.reads.retention import kept_since_wall_ms
from taskq.messages.maps import DeleteKey, SetKey
from taskq.messages.steps import StepResult
from tests.unit.machine.maps.test_maps import Rig
from tests.unit.machine.steps.runs import HOUR, Runs, code
from tests.unit.machine.whole import check_whole

pytestmark = pytest.mark.lengthy

LARGE = bytes(MIB + 1)
# Holds two large values.
BUDGET = 5 * MIB // 2
SETTINGS = {
    "payload_size_max": 2 * MIB,
    "result_size_max": 2 * MIB,
    "retention_size_max": BUDGET,
    "dead_size_max": BUDGET,
}


def cluster(level=levels.LARGE_BUDGETS):
    runs = Runs(restart_every=5, level=level)
    runs.configure(**SETTINGS)
    return runs


def retain(runs):
    runs.wait(1)
    runs.do(commands.Retain())
    assert not runs.machine.next_retention()[1]
    check_whole(runs.view)


def dead_letter(runs, content):
    run = runs.start(content)
    runs.bury(run)
    return run.task_id


def result(runs, content):
    run = runs.start()
    runs.finish(run, content)
    return run.task_id


def workflow(runs, content):
    run = runs.start()
    half = content[: len(content) // 2]
    runs.put(run, StepResult("first", value=half), StepResult("second", value=half))
    runs.finish(run)
    return run.task_id


def outlived_parent(runs, content):
    run = runs.start()
    runs.put(run, children=[runs.child("part", keep_result=True)])
    runs.bury(run)
    runs.finish(runs.run("children"), content)
    return run.task_id


def kept(runs, end):
    """Ends a small task and three large ones. Returns for each whether it is kept."""
    ids = []
    for content in (b"small", LARGE, LARGE, LARGE):
        ids.append(end(runs, content))
        retain(runs)
    return [runs.state(task_id) is not None for task_id in ids]


@pytest.mark.parametrize("end", [dead_letter, result, workflow, outlived_parent])
def test_the_oldest_large_task_gives_way(end):
    assert kept(cluster(), end) == [True, False, True, True]


def test_level_4_has_one_budget():
    assert kept(cluster(4), dead_letter) == [False, False, True, True]


def test_a_task_leaves_its_budget_when_it_is_redriven_deleted_or_old():
    runs = cluster()
    redriven = dead_letter(runs, LARGE)
    deleted = dead_letter(runs, LARGE)
    runs.do(commands.RedriveDead([redriven]), commands.DeleteDead([deleted]))
    assert runs.machine.state.large.totals.dead_size == 0

    runs.finish(runs.run(), LARGE)
    assert runs.machine.state.large.totals.finished_size > MIB
    runs.wait(runs.machine.settings.retention_ms)
    retain(runs)
    assert runs.machine.state.large.totals.finished_size == 0


def test_a_restarted_node_knows_that_newer_tasks_than_the_oldest_are_gone():
    runs = cluster()
    runs.configure(retention_size_max=100 * MIB, dead_size_max=MIB)
    dead_letter(runs, b"small")
    runs.wait(HOUR)
    dead_letter(runs, LARGE)
    ended_wall_ms = runs.machine.wall_ms
    retain(runs)
    restarted = type(runs.machine)(runs.view)
    assert kept_since_wall_ms(restarted.state) >= ended_wall_ms


@pytest.mark.parametrize(("level", "counts"), [(4, [4, 0, 0]), (5, [2, 1, 1])])
def test_a_claim_ends_with_its_first_large_task(level, counts):
    runs = cluster(level)
    for payload in (b"small", LARGE, LARGE, b"small"):
        runs.submit(payload)
    assert [len(runs.claim()) for _ in counts] == counts


def maps(level=levels.LARGE_BUDGETS):
    rig = Rig(**SETTINGS)
    rig.do(commands.RaiseLevel(level))
    return rig


def cached(key, value):
    return SetKey("m", key, value, HOUR, evictable=True)


@pytest.mark.parametrize(("level", "keys"), [(4, ["b", "c"]), (5, ["b", "c", "small"])])
def test_large_values_of_maps_evict_each_other(level, keys):
    rig = maps(level)
    rig.do(cached("small", b"x"), *[cached(key, LARGE) for key in "abc"])
    assert sorted(rig.content()) == keys
    rig.pass_time(HOUR)
    assert rig.content() == {}


def test_full_budget_of_lasting_large_values_refuses_only_large_ones():
    rig = maps()
    rig.do(SetKey("m", "a", LARGE), SetKey("m", "b", LARGE, HOUR), cached("small", b"x"))
    assert code(rig.do(SetKey("m", "small", LARGE))) == "QUEUE_FULL"
    assert rig.do(SetKey("m", "a", b"small now")).changed
    assert rig.do(SetKey("m", "small", LARGE)).changed
    assert rig.do(DeleteKey("m", "b")).changed
