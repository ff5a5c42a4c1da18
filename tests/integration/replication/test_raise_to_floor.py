"""A cluster of an old release reaches the floor whole, even if it loses the raising leader."""

import asyncio
import json
from enum import Enum, auto
from pathlib import Path

import pytest

from cluster.replication.replica import Replica
from cluster.sinks import CallbackSink
from taskq.commands import RaiseLevel
from taskq.errors import ErrorCode
from taskq.levels import LEVEL_FLOOR
from tests.formats.archives import unpack_archive
from tests.integration.replication.group import Members
from tests.integration.replication.node import Client
from tests.waiting import until_async

pytestmark = [pytest.mark.slow, pytest.mark.pure]

FROZEN = Path(__file__).parents[2] / "formats/0.3.0"
FROZEN_LEVEL = 3


class Moment(Enum):
    BEFORE_THE_RAISE_IS_LOGGED = auto()
    WHEN_ONLY_THE_LEADER_HAS_IT = auto()
    WHEN_ALL_HAVE_IT_UNCOMMITTED = auto()
    WHEN_ONLY_THE_LEADER_HAS_APPLIED_IT = auto()


def stop_sending(replica):
    replica._membership.links._network.send = lambda peer_id, message: True


def stop_receiving(replica):
    replica._membership.links.handlers.clear()


@pytest.fixture
async def group(tmp_path):
    unpack_archive(FROZEN / "crashed-members.tar.gz", tmp_path)
    group = Members(tmp_path)
    yield group
    await group.stop()


def cut_off_first_leader(monkeypatch, moment):
    """Returns a list that gets the first leader once it is cut off from the other members."""
    victims = []
    propose = Replica.propose
    level_raised = Replica._level_raised

    def propose_and_fail(replica, command, sink, tag):
        is_first_raise = type(command) is RaiseLevel and not victims
        if is_first_raise and moment is not Moment.WHEN_ONLY_THE_LEADER_HAS_APPLIED_IT:
            victims.append(replica)
            stop_receiving(replica)
            if moment is not Moment.WHEN_ALL_HAVE_IT_UNCOMMITTED:
                stop_sending(replica)
            if moment is Moment.BEFORE_THE_RAISE_IS_LOGGED:
                return
        propose(replica, command, sink, tag)

    def fail_when_raised(replica, former_level):
        if not victims:
            victims.append(replica)
            stop_sending(replica)
        level_raised(replica, former_level)

    monkeypatch.setattr(Replica, "propose", propose_and_fail)
    monkeypatch.setattr(Replica, "_level_raised", fail_when_raised)
    return victims


@pytest.mark.parametrize("moment", Moment)
async def test_the_next_leader_completes_the_raise(group, monkeypatch, moment):
    victims = cut_off_first_leader(monkeypatch, moment)
    await group.start()
    (victim,) = await until_async(lambda: victims)
    await group.stop(victim.node_id)

    await group.submit(1)
    await group.start(victim.node_id)
    await group.submit(2)
    await group.all_hold(1, 2)

    replicas = list(group.replicas.values())
    await until_async(lambda: len({replica.applied_index for replica in replicas}) == 1)
    assert {replica.machine.level for replica in replicas} == {LEVEL_FLOOR}
    assert len({replica._core.applier.digests.digest for replica in replicas}) == 1
    record = json.loads((FROZEN / "crashed-members.json").read_text("utf-8"))
    for task_id in [*record["tasks"], *record["app"].values()]:
        assert replicas[0].machine.knows(bytes.fromhex(task_id)), task_id


async def test_a_leader_serves_nothing_until_its_raise_is_applied(group, monkeypatch):
    victims = cut_off_first_leader(monkeypatch, Moment.WHEN_ONLY_THE_LEADER_HAS_IT)
    await group.start()
    (leader,) = await until_async(lambda: victims)
    assert leader.machine.level == FROZEN_LEVEL

    read = asyncio.get_running_loop().create_future()
    leader.read_barrier(CallbackSink(read.set_result), None)
    for refusal in (await Client(leader).submit(1), await read):
        assert refusal.code == ErrorCode.UNAVAILABLE
        assert "being raised" in refusal.message
