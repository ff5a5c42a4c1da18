"""Schedules behind a node's door: the leader's checks, and its duty."""

from typing import Any

import pytest
import structlog

from cluster.monitors import duties
from cluster.monitors.duties import standard_duties
from cluster.monitors.runner import Runner
from cluster.replication.feature_level import too_early
from taskq.errors import ErrorCode, refuse
from taskq.machine.schedules.feature import SCHEDULES
from taskq.messages.schedules import DeclareRelease, GetSchedule, PutSchedule
from tests.unit.server.rig import Rig

EACH_SECOND = PutSchedule("s", "q", every_ms=1000)


def leading() -> Rig:
    rig = Rig()
    Runner(rig.replica, standard_duties(), rig.loop, rig.failures.append).start()
    rig.peer().ask(EACH_SECOND)
    return rig


def runs(rig: Rig) -> int:
    assert rig.failures == []
    return rig.replica.machine.ask(GetSchedule("s")).runs


def test_the_leader_fires_on_time_with_one_entry_each() -> None:
    rig = leading()
    rig.loop.advance(0.99)
    before = len(rig.replica.entries)
    assert runs(rig) == 0
    rig.loop.advance(2.02)
    assert runs(rig) == len(rig.replica.entries) - before == 3


@pytest.mark.parametrize(
    ("trouble", "value"), [("full", refuse(ErrorCode.DISK_FULL, "")), ("jumped", True)]
)
def test_nothing_fires_with_a_full_disk_or_doubtful_clocks(trouble: str, value: Any) -> None:
    rig = leading()
    setattr(rig.replica, trouble, value)
    rig.loop.advance(3.1)
    assert runs(rig) == 0
    setattr(rig.replica, trouble, None)
    rig.loop.advance(0.8)
    assert runs(rig) == 3


@pytest.mark.parametrize(
    ("fields", "named"),
    [
        ({"every_ms": None, "cron": "0 25 * * *"}, "hour"),
        ({"timezone": "Mars/Base"}, "timezone"),
        ({"cron": "@daily"}, "exactly one"),
        ({"overlap": "never"}, "overlap"),
        ({"queue": "taskq.webhooks"}, "queue"),
        ({"terms": {"notify": "http://127.0.0.1/"}}, "notify"),
        ({"terms": {"colour": "red"}}, "colour"),
    ],
)
def test_invalid_schedules_are_refused(fields: Any, named: str) -> None:
    peer, put = Rig().peer(), EACH_SECOND._replace(**fields)
    for command in (put, DeclareRelease("shop", [put], modules=["shop"])):
        refusal = peer.ask(command)
        assert refusal.code == "INVALID_REQUEST"
        assert named in refusal.message


def test_no_command_is_proposed_at_level_1() -> None:
    for shape in SCHEDULES.handlers:
        assert "taskq cluster upgrade" in too_early(tuple.__new__(shape), 1).message


def test_a_node_without_zone_data_says_so_at_its_start(monkeypatch: pytest.MonkeyPatch) -> None:
    zone_of = duties.zone_of
    monkeypatch.setattr(duties, "zone_of", lambda _: zone_of("Mars/Base"))
    with structlog.testing.capture_logs() as lines:
        standard_duties()
    assert "tzdata" in lines[0]["event"]
