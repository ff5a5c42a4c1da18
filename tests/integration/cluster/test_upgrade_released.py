"""Real nodes of the previous release are rolled to this version under load.

A backlog in pages takes long to drain, so only `python -m chaos.live.upgrade` keeps one.
"""

import asyncio
from pathlib import Path

import pytest

from chaos.live.released import NoHistory, Release
from chaos.live.upgrade import FOUNDERS, PREVIOUS, Run, run_upgrade
from cluster.replication.links.build import OWN_BUILD
from taskq.levels import LEVEL_FLOOR, LEVEL_MAX
from taskq.results import Upgraded

pytestmark = [pytest.mark.slow, pytest.mark.timeout(240)]

ALL_OLD = dict.fromkeys(("n1", "n2", "n3"), PREVIOUS.version)
ALL_NEW = dict.fromkeys(ALL_OLD, OWN_BUILD.version)


def unpack(release: Release, home: Path) -> Path:
    try:
        return release.unpack(home / release.version)
    except NoHistory as error:
        pytest.skip(str(error))


def carry_out(run: Run) -> None:
    """Runs the upgrade, and checks that nothing was lost and that every load has done its work."""
    asyncio.run(run_upgrade(run))
    assert run.violations == []
    assert any(call.ok for call in run.history.of("complete"))
    assert run.features["workflows of the earlier version"] > len(run.rolls)
    assert {"large orders", "orders rolled back", "orders cancelled"} <= set(+run.features)
    assert {"joining joined", "debounced joined", "limited", "tick"} <= set(+run.features)


def test_a_cluster_rolls_forward_back_and_forward(tmp_path: Path) -> None:
    run = Run(tmp_path, earlier=unpack(PREVIOUS, tmp_path))
    carry_out(run)

    level = PREVIOUS.level
    assert run.seen[:6] == [
        ("old", ALL_OLD, level, level),
        ("one new", ALL_OLD | {"n1": OWN_BUILD.version}, level, level),
        ("all new", ALL_NEW, level, LEVEL_MAX),
        ("all old again", ALL_OLD, level, level),
        ("all new again", ALL_NEW, level, LEVEL_MAX),
        ("raised", ALL_NEW, LEVEL_MAX, LEVEL_MAX),
    ]
    assert run.raised == Upgraded(level, LEVEL_MAX)
    (refusal,) = run.refusals
    assert f"n2 is taskq {PREVIOUS.version}" in refusal
    assert run.features["restarts with volumes"] > 0


def test_a_cluster_at_level_3_rolls_forward_and_reaches_the_floor_by_itself(tmp_path: Path) -> None:
    founder = unpack(FOUNDERS[3], tmp_path)
    run = Run(tmp_path, earlier=unpack(PREVIOUS, tmp_path), founder=founder, rounds=0)
    carry_out(run)

    assert ("old", ALL_OLD, 3, PREVIOUS.level) in run.seen
    assert ("all new", ALL_NEW, LEVEL_FLOOR, LEVEL_MAX) in run.seen
    assert run.raised == Upgraded(LEVEL_FLOOR, LEVEL_MAX)
