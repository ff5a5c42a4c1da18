"""Provides simulated groups of nodes (`World`), and closes them after each test."""

from collections.abc import Callable, Iterator

import pytest

from tests.unit.replication.snapshots.rig import World


@pytest.fixture
def make_world() -> Iterator[Callable[..., World]]:
    """Provides a function that creates a `World`.

    Node n1 is the leader, and has a state of several chunks. The other nodes have no state.
    """
    worlds: list[World] = []

    def make(*names: str) -> World:
        world = World(*(names or ("n1", "n2")))
        world.nodes["n1"].fill(index=40, count=1600)
        worlds.append(world)
        return world

    yield make
    for world in worlds:
        world.close()


@pytest.fixture
def world(make_world: Callable[..., World]) -> World:
    """Provides a leader, and a follower that has no state."""
    return make_world()
