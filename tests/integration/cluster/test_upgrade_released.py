"""Real nodes of the released version are rolled to this one under load, back, and forth again."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from chaos.live import released
from chaos.live.upgrade import Run, run_upgrade
from cluster.replication.links.build import OWN_BUILD
from taskq.results import Upgraded

pytestmark = [pytest.mark.slow, pytest.mark.timeout(240)]


def test_nothing_is_lost_and_limits_come_with_level_2(tmp_path: Path) -> None:
    try:
        run = Run(tmp_path, earlier=released.RELEASES["0.1.0"].unpack(tmp_path / "released"))
    except released.NoHistory as error:
        pytest.skip(str(error))
    asyncio.run(run_upgrade(run))

    assert run.violations == []
    assert sum(call.ok for call in run.history.of("complete")) > 200
    old, new = "0.1.0", OWN_BUILD.version
    assert ("one new", {"n1": new, "n2": old, "n3": old}, 1, 1) in run.seen
    assert ("all old again", {"n1": old, "n2": old, "n3": old}, 1, 1) in run.seen
    assert run.raised == Upgraded(1, 2)
    answers = [answer.split()[0] for _, answer in run.marked]
    assert answers == ["UNKNOWN_MESSAGE", "UNKNOWN_MESSAGE", "done"]
    assert "start a version that runs level 2" in run.old_said
