"""Tests the simulator's check of keys that are kept with `unique_for`."""

from chaos.sim.flow.keys import Keys
from chaos.sim.flow.task import Known
from chaos.sim.world import World

TERMS = {"unique": "report", "unique_for_ms": "6000"}


def task_at(since_ms):
    return Known(str(since_ms).encode(), "default", "report", TERMS, since_ms)


def test_a_completed_task_keeps_its_key():
    world = World(seed=1)
    keys = Keys(world)
    holder = task_at(0)
    keys.taken(holder)
    keys.ended(holder, completed=True)

    keys.taken(task_at(2000))

    assert "within unique_for" in str(world.violation)


def test_the_key_is_free_after_the_successor_of_a_completed_task_has_died():
    world = World(seed=1)
    keys = Keys(world)
    holder, successor = task_at(0), task_at(1000)
    keys.taken(holder)
    keys.taken(successor)
    keys.ended(holder, completed=True)
    keys.ended(successor, completed=False)

    keys.taken(task_at(2000))

    assert world.violation is None
