"""Real nodes of each released version are rolled to this one under load, back, and forth again."""

import asyncio
from pathlib import Path

import pytest

from chaos.live.node import LiveNode
from chaos.live.released import RELEASES, NoHistory
from chaos.live.upgrade import Run, environment, run_upgrade
from cluster.replication.links.build import OWN_BUILD
from taskq import AsyncClient, RequestRefused
from taskq.commands import ExplainQueues, ExplainTasks
from taskq.levels import LEVEL_MAX
from taskq.messages.maps import GetKeys
from taskq.results import Upgraded

pytestmark = [pytest.mark.slow, pytest.mark.timeout(240)]

NEWEST = list(RELEASES)[-1]


def rolled(old: str, home: Path) -> Run:
    release, new = RELEASES[old], OWN_BUILD.version
    try:
        run = Run(home, earlier=release.unpack(home / "released"), has_backlog=old == NEWEST)
    except NoHistory as error:
        pytest.skip(str(error))
    asyncio.run(run_upgrade(run))

    assert run.violations == []
    assert sum(call.ok for call in run.history.of("complete")) > 200
    assert {"large orders", "orders rolled back", "orders cancelled"} <= set(run.features)
    level = release.level
    assert ("one new", {"n1": new, "n2": old, "n3": old}, level, level) in run.seen
    assert ("all new", {"n1": new, "n2": new, "n3": new}, level, LEVEL_MAX) in run.seen
    assert ("all old again", {"n1": old, "n2": old, "n3": old}, level, level) in run.seen
    assert run.too_new == (["UNKNOWN_MESSAGE"] * 3 if level < 3 else [])
    (why,) = run.refusals
    assert run.raised == Upgraded(level, LEVEL_MAX)
    if level < LEVEL_MAX:
        assert f"stays at {level}: n2 is taskq {old}" in why
        verb = "runs" if level < 3 else "supports"
        names_level = f"start a version that {verb} level {LEVEL_MAX}" in run.old_said
        # A node checks its log first, which has the new format if it holds a large entry.
        names_format = "format 3, and this version reads formats up to 2" in run.old_said
        assert names_level or names_format, run.old_said
    return run


def test_from_0_1_nothing_is_lost_and_limits_come_with_the_level(tmp_path: Path) -> None:
    answers = [answer.split()[0] for _, answer in rolled("0.1.0", tmp_path).marked]
    assert answers == ["UNKNOWN_MESSAGE", "UNKNOWN_MESSAGE", "done"]


@pytest.mark.parametrize("old", list(RELEASES)[1:])
def test_nothing_is_lost_while_the_features_of_level_2_are_in_use(old: str, tmp_path: Path) -> None:
    run = rolled(old, tmp_path)
    assert [answer for _, answer in run.marked] == ["done"] * 3
    wanted = {"joining joined", "debounced joined", "successor", "replaced", "limited", "alone"}
    assert wanted <= set(+run.features)
    assert run.features["tick"] > 20
    if old == NEWEST:
        assert run.features["rows"] > 0


async def test_0_1_refuses_long_questions_that_it_does_not_know(tmp_path: Path) -> None:
    names = [f"name-{number}" for number in range(100)]
    with LiveNode(tmp_path / "node") as node:
        try:
            node.environment = environment(RELEASES["0.1.0"].unpack(tmp_path / "released"))
        except NoHistory as error:
            pytest.skip(str(error))
        node.knows_gateway = False
        node.spawn()
        await node.serving()
        async with AsyncClient(node.url, timeout=5) as client:
            for one in (ExplainTasks([bytes(16)] * 100), ExplainQueues(names), GetKeys("m", names)):
                with pytest.raises(RequestRefused, match=f"does not support {type(one).__name__}"):
                    await client.call(one)
            await client.submit("q")
