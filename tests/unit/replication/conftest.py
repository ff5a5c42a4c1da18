"""Provides test rigs for one node and for a group of nodes, and closes them after each test."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.unit.replication.group_rig import Group
from tests.unit.replication.rig import Rig


@pytest.fixture
def make_rig() -> Iterator[Callable[..., Rig]]:
    """Provides a function that creates a `Rig`, with the same arguments."""
    rigs: list[Rig] = []

    def make(*args: Any, **kwargs: Any) -> Rig:
        rigs.append(Rig(*args, **kwargs))
        return rigs[-1]

    yield make
    for rig in rigs:
        rig.close()


@pytest.fixture
def rig(make_rig: Callable[..., Rig]) -> Rig:
    """Provides a single node that is the leader."""
    leader = make_rig()
    leader.lead()
    return leader


@pytest.fixture
def make_group() -> Iterator[Callable[..., Group]]:
    """Provides a function that creates a `Group`. Checks each group's invariants after the test."""
    groups: list[Group] = []

    def make(*args: Any, **kwargs: Any) -> Group:
        groups.append(Group(*args, **kwargs))
        return groups[-1]

    yield make
    for group in groups:
        group.check()
        group.close()


@pytest.fixture
def group(make_group: Callable[..., Group]) -> Group:
    """Provides three nodes that have not elected a leader yet."""
    return make_group()
