"""Schedules in code: the newest code counts, and each app and each key has its own."""

from itertools import pairwise
from typing import Any

import pytest

from cluster.server.access.scope import Scope, refusal_of
from taskq.messages.schedules import (
    BackfillSchedule,
    DeclareRelease,
    DeclareSchedules,
    DeleteSchedule,
    GetSchedule,
    ListSchedules,
    PauseSchedule,
    PutSchedule,
    ResumeSchedule,
    TriggerSchedule,
)
from tests.unit.schedules.leader import START, Leader


def daily(name: str, queue: str = "q") -> PutSchedule:
    return PutSchedule(name, queue, cron="@daily")


def code(names: str, app: str = "shop", queue: str = "q", **more: Any) -> DeclareSchedules:
    return DeclareSchedules(app, [daily(name, queue) for name in names], queues=[queue], **more)


def names(leader: Leader) -> str:
    return "".join(one.name for one in leader.machine.ask(ListSchedules()).schedules)


VERSIONS = ["", "rc", "1.9", "1.10rc1", "v1.10", "1.10.1", "2027-01-04"]
PAIRS = [({"version": a, "written_wall_ms": 9}, {"version": b}) for a, b in pairwise(VERSIONS)]


@pytest.mark.parametrize(("old", "new"), [*PAIRS, ({"written_wall_ms": 1}, {"written_wall_ms": 2})])
def test_an_older_worker_that_starts_last_changes_nothing(old: Any, new: Any) -> None:
    leader = Leader()
    leader.do(daily("z"))
    leader.do(code("ab", **old))
    leader.do(PauseSchedule("b"))
    answer = leader.do(code("bc", **new))
    assert (answer.changed, answer.dropped) == (["c"], ["a"])
    assert leader.do(code("ab", **old)).outdated
    assert not leader.do(code("bc", **old)).outdated
    assert (names(leader), leader.get("b").paused) == ("bcz", True)
    leader.do(code("ab", force=True, **old))
    assert names(leader) == "abz"


def test_the_last_schedule_stays_away() -> None:
    leader = Leader()
    for declaration in (code("a", version="1"), code("", version="2"), code("a", version="1")):
        leader.do(declaration)
    assert names(leader) == ""


def test_files_from_the_future_do_not_keep_later_code_out() -> None:
    leader = Leader()
    leader.do(code("a", written_wall_ms=2 * START))
    leader.at(10)
    leader.do(code("b", written_wall_ms=START + 5000))
    assert names(leader) == "b"


def test_an_app_without_schedules_leaves_no_record() -> None:
    leader = Leader()
    before = set(leader.view.values)
    leader.do(code(""))
    assert set(leader.view.values) == before


def test_names_of_others_are_left_alone() -> None:
    leader = Leader()
    leader.do(daily("z"))
    leader.do(code("a"))
    assert leader.do(daily("a")).code == "ALREADY_EXISTS"
    assert leader.do(code("abz", "blog")).taken == ["a", "z"]
    assert leader.do(code("abz", "blog", force=True)).taken == ["z"]
    leader.do(code(""))
    assert names(leader) == "abz"


def test_another_program_of_the_same_name_drops_nothing() -> None:
    leader = Leader()
    leader.do(code("a"))
    assert leader.do(code("", queue="other")).dropped == []
    assert leader.do(code("b", queue="other")).code == "ALREADY_EXISTS"
    assert names(leader) == "a"


def test_a_limited_key_reaches_only_the_schedules_of_its_queues() -> None:
    leader, scope = Leader(), Scope("mail.*")
    leader.do(code("a"))
    leader.do(daily("m", "mail.out"))

    def refused(message: Any) -> str | None:
        if type(message) is DeclareSchedules:  # It is no request, but begins like this one.
            message = DeclareRelease(*message)
        refusal = refusal_of(scope, leader.machine, message)
        return refusal and refusal.code

    shapes = (DeleteSchedule, PauseSchedule, ResumeSchedule, TriggerSchedule, GetSchedule)
    for shape in (*shapes, lambda name: BackfillSchedule([1], name)):
        assert [refused(shape(name)) for name in "max"] == [None, "NOT_FOUND", "NOT_FOUND"]
    denied = [daily("m"), daily("a", "mail.out"), ListSchedules("q"), code("x", "blog")]
    denied += [code("", queue="mail.out", force=True), code("a", "blog", "mail.out", force=True)]
    assert {refused(message) for message in denied} == {"PERMISSION_DENIED"}
    assert refused(daily("n", "mail.in")) is refused(code("x", "blog", "mail.in")) is None
    page = leader.machine.ask(ListSchedules(limit=1), scope)
    assert ([one.name for one in page.schedules], page.after) == (["m"], None)
