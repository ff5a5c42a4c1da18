"""Each due time once: policies, changes, and what goes wrong around a schedule."""

from collections.abc import Callable, Iterator
from datetime import timedelta, timezone
from typing import Any
from uuid import UUID

import pytest

from taskq import commands
from taskq.cron import due_times
from taskq.machine.schedules import changes, planner
from taskq.machine.schedules.memory import Schedules
from taskq.messages.schedules import (
    BackfillSchedule,
    DeclareSchedules,
    DeleteSchedule,
    PauseSchedule,
    PutSchedule,
    ResumeSchedule,
    TriggerSchedule,
)
from taskq.results import TaskState
from tests.unit.schedules.leader import START, Leader, mistakes

MINUTE_MS = 60_000
HOUR, DAY, YEAR = 3600, 86_400, 365 * 86_400
EACH_MINUTE = [{"every_ms": MINUTE_MS}, {"cron": "* * * * *"}]


@pytest.fixture
def leader() -> Leader:
    return Leader()


@pytest.mark.parametrize("timing", EACH_MINUTE)
def test_a_task_at_each_due_time_and_never_early(leader: Leader, timing: Any) -> None:
    leader.put(task="shop.sync", priority=7, headers={"a": "b"}, **timing)
    leader.at(59.999)
    assert leader.dues() == []
    leader.at(60, 61, 120)
    assert leader.dues() == [60, 120]
    task = leader.tasks()[0]
    assert (task.name, task.priority, UUID(bytes=task.task_id).version) == ("shop.sync", 7, 7)
    assert task.headers.items() >= {"a": "b", "taskq-schedule": "s"}.items()


def test_the_firing_of_an_earlier_leader_changes_nothing(leader: Leader) -> None:
    leader.put(every_ms=MINUTE_MS)
    leader.wall += MINUTE_MS
    old = leader.plan()
    leader.replace()
    leader.at(120)
    before = leader.get()
    leader.apply(old)
    assert (leader.dues(), leader.get()) == ([60, 120], before)


@pytest.mark.parametrize(
    "change", [PauseSchedule("s"), DeleteSchedule("s"), PutSchedule("s", "q", cron="@daily")]
)
def test_a_change_goes_before_a_firing_under_way(leader: Leader, change: Any) -> None:
    leader.put(every_ms=MINUTE_MS)
    leader.wall += MINUTE_MS
    leader.apply(change, leader.plan())
    assert leader.dues() == []


def test_the_next_due_time_stays_unless_the_timing_changes(leader: Leader) -> None:
    leader.put(every_ms=MINUTE_MS)
    leader.at(30)
    leader.put(every_ms=MINUTE_MS)
    leader.put(every_ms=MINUTE_MS, payload=b"new", overlap="skip")
    leader.at(60, 70)
    leader.put(every_ms=20_000)
    leader.at(90)
    assert leader.dues() == [60, 90]


@pytest.mark.parametrize("timing", EACH_MINUTE)
@pytest.mark.parametrize(
    ("policy", "dues", "missed"),
    [
        ({}, [300], 4),
        ({"catch_up": "all"}, [60, 120, 180, 240, 300], 0),
        ({"catch_up": "none"}, [], 5),
        ({"catch_up": "none", "grace_ms": 90_000}, [240, 300], 3),
        ({"end_wall_ms": START + 190_000}, [180], 2),
    ],
)
def test_catch_up(leader: Leader, timing: Any, policy: Any, dues: list[int], missed: int) -> None:
    leader.put(**timing, **policy)
    leader.at(330)
    assert (leader.dues(), leader.get().missed) == (dues, missed)


def test_a_change_of_leader_is_within_the_grace(leader: Leader) -> None:
    leader.put(every_ms=1000, catch_up="none")
    leader.at(4.5)
    assert leader.dues() == [1, 2, 3, 4]


def test_overlap_skip(leader: Leader) -> None:
    leader.put(every_ms=MINUTE_MS, overlap="skip")
    leader.at(60, 120, 180)
    assert "had not ended" in leader.get().waits
    leader.end_all()
    leader.at(240)
    assert (leader.dues(), leader.get().skipped, leader.get().waits) == ([60, 240], 2, "")


@pytest.mark.parametrize(("catch_up", "second"), [("last", 240), ("all", 120)])
def test_overlap_queue(leader: Leader, catch_up: str, second: int) -> None:
    leader.put(every_ms=MINUTE_MS, overlap="queue", catch_up=catch_up)
    leader.at(60, 120, 180, 250)
    leader.replace()
    assert leader.dues() == [60]
    assert "waits for the run before" in leader.get().waits
    leader.end_all()
    assert leader.dues() == [60, second]


def test_overlap_cancel(leader: Leader) -> None:
    leader.put(every_ms=MINUTE_MS, overlap="cancel")
    leader.at(60, 120)
    leader.do(commands.ClaimTask(b"w" * 16, 1, 1, ["q"]))
    leader.at(180)
    waited, ran, new = leader.tasks()
    assert (waited.state, ran.cancel_requested) == (TaskState.CANCELLED, True)
    assert new.state == TaskState.READY


def test_jitter_spreads_runs_and_ends_before_the_next_due_time(leader: Leader) -> None:
    for number in range(20):
        leader.put(f"s{number}", every_ms=MINUTE_MS, jitter_ms=10 * MINUTE_MS)
    leader.at(90)
    assert 3 < len(leader.dues()) < 17
    leader.at(119.999)
    assert leader.dues() == [60] * 20


@pytest.mark.parametrize("timing", EACH_MINUTE)
def test_start_and_end_are_included(leader: Leader, timing: Any) -> None:
    leader.put(start_wall_ms=START + 120_000, end_wall_ms=START + 180_000, **timing)
    leader.at(60, 120, 180, 240)
    leader.replace()
    assert (leader.dues(), leader.get().next_wall_ms) == ([120, 180], [])


def test_a_pause_outlives_a_put_and_is_not_made_up_for(leader: Leader) -> None:
    leader.put(every_ms=MINUTE_MS)
    leader.do(PauseSchedule("s", "stocktaking"))
    leader.put(every_ms=MINUTE_MS, catch_up="all")
    leader.at(130)
    assert (leader.get().paused, leader.get().note) == (True, "stocktaking")
    leader.do(ResumeSchedule("s"))
    leader.at(180)
    assert leader.dues() == [180]


def test_a_trigger_can_be_repeated_and_counts_for_overlap(leader: Leader) -> None:
    leader.put(every_ms=MINUTE_MS, overlap="skip")
    ids = [b"t" * 16, b"t" * 16, None, None]
    assert [leader.do(TriggerSchedule("s", one)).made for one in ids] == [True, False, True, True]
    leader.at(60)
    assert (leader.get().runs, leader.get().skipped) == (3, 1)


def test_a_backfill_fills_only_gaps_of_the_past(leader: Leader) -> None:
    leader.put(every_ms=MINUTE_MS)
    leader.at(130)
    reply = leader.do(BackfillSchedule([START + MINUTE_MS * n for n in (1, 2, 3)], "s"))
    gap, ran, future = (answer for _, answer in reply.answers)
    assert (gap.made, ran.made, future.code) == (True, False, "WRONG_STATE")
    assert leader.dues() == [60, 120]


def configure(leader: Leader, **settings: int) -> None:
    leader.do(commands.Configure(leader.machine.settings.as_map() | settings))


def test_a_due_time_waits_for_room(leader: Leader) -> None:
    configure(leader, queue_depth_threshold=1)
    leader.put(every_ms=MINUTE_MS)
    leader.at(60, 120, 150)
    assert "queue_depth_threshold" in leader.get().waits
    assert leader.get().late_ms == 30_000
    leader.end_all()
    leader.at(152)
    assert (leader.dues(), leader.get().waits) == ([60, 120], "")


def test_a_task_that_can_never_be_submitted_is_skipped(leader: Leader) -> None:
    leader.put(every_ms=MINUTE_MS, payload=bytes(2000))
    configure(leader, payload_size_max=1024)
    leader.at(60)
    assert leader.get().skipped == 1
    assert "payload_size_max" in leader.get().waits
    assert (
        leader.do(PutSchedule("t", "q", cron="@daily", payload=bytes(2000))).code
        == "PAYLOAD_TOO_LARGE"
    )


@pytest.mark.parametrize("timing", EACH_MINUTE)
def test_clocks_a_year_ahead_and_corrected(leader: Leader, timing: Any) -> None:
    leader.put(**timing)
    leader.at(YEAR + 30, 70, 120)
    assert leader.dues() == [120, YEAR]


@pytest.mark.parametrize("back_to", [170, 10])
def test_due_times_that_ran_early_do_not_run_again(leader: Leader, back_to: int) -> None:
    leader.put(every_ms=MINUTE_MS, overlap="cancel")
    leader.at(60, 120, 180, *range(back_to, 240, 10))
    assert leader.tasks()[-1].state == TaskState.READY
    leader.at(240)
    assert leader.dues() == [60, 120, 180, 240]


@pytest.mark.parametrize("outage", [50, DAY - 10])
def test_a_schedule_made_during_the_wait_for_the_clocks_runs_what_was_due_in_it(
    leader: Leader, outage: int
) -> None:
    leader.apply(PutSchedule("s", "q", cron="* * * * *", catch_up="all"))
    for secs in range(31):  # the leader looks, and proposes nothing
        leader.planner.next_wake(leader.machine.state, START + secs * 1000)
    leader.at(outage + 31)
    assert leader.dues() == [outage + 10]


def test_a_schedule_made_just_after_an_outage_has_missed_nothing(leader: Leader) -> None:
    leader.apply(PutSchedule("before", "q", cron="@daily"))
    leader.planner.begin(leader.machine.state)
    leader.apply(PutSchedule("after", "q", cron="@daily"))  # wall time is still the old one
    leader.at(DAY + HOUR)
    assert (leader.get("before").runs, leader.get("after").runs) == (1, 0)


def test_a_review_reaches_every_schedule(leader: Leader, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(planner, "REVIEW_COUNT", 2)
    leader.at(YEAR)
    for name in "abcde":
        leader.put(name, every_ms=MINUTE_MS)
    leader.at(0, 60)
    assert leader.dues() == [60] * 5


@pytest.fixture
def tables(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[int | None], None]]:
    """Gives every zone this many hours of offset; None: no zone is known."""

    def install(hours: int | None) -> None:
        def zone_of(name: str) -> timezone:
            if hours is None:
                raise ValueError(f"timezone: {name!r} is unknown")
            return timezone(timedelta(hours=hours))

        monkeypatch.setattr(due_times, "zone_of", zone_of)
        due_times._next_match.cache_clear()

    yield install
    due_times._next_match.cache_clear()


@pytest.mark.parametrize("hours", [-1, 1])
def test_new_rules_of_a_zone_keep_one_run_a_day(leader: Leader, tables: Any, hours: int) -> None:
    tables(0)
    leader.put(cron="0 6 * * *", timezone="Asia/Almaty")
    leader.at(6 * HOUR)
    tables(hours)
    leader.replace()
    leader.replace()
    leader.at(*range(7 * HOUR, 2 * DAY, HOUR))
    assert leader.dues() == [6 * HOUR, DAY + (6 - hours) * HOUR]


def test_a_leader_that_lacks_a_zone_says_so_and_serves_the_rest(
    leader: Leader, tables: Any
) -> None:
    tables(0)
    leader.put(cron="2 * * * *", timezone="Asia/Almaty")
    leader.put("other", every_ms=100_000)
    tables(None)
    leader.replace()
    leader.at(100, 120)
    assert "Asia/Almaty" in leader.get().waits
    tables(0)
    leader.replace()
    leader.at(125)
    assert (leader.dues(), leader.get().waits) == ([100, 120], "")


def test_the_number_of_schedules_is_limited(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(changes, "SCHEDULE_COUNT_MAX", 1)
    leader.put(cron="@daily")
    leader.put(cron="@hourly")
    assert leader.do(PutSchedule("t", "q", cron="@daily")).code == "WRONG_STATE"


def test_any_missing_record_is_found(leader: Leader) -> None:
    leader.do(DeclareSchedules("shop", [PutSchedule("s", "q", cron="@daily")]))
    values = leader.view.values
    for lost in ([b"S"], [b"Ss"], [b"Ts"], [b"Ushop"], [b"Ss", b"Ts"]):
        assert mistakes({key: values[key] for key in values.keys() - lost}), lost


def test_figures_tell_what_is_late_and_totals_never_fall(leader: Leader) -> None:
    leader.put(every_ms=MINUTE_MS, overlap="queue")
    leader.at(60, 150)
    assert leader.machine.state.memory(Schedules).figures(leader.wall) == (1, 0, 1, 30_000, 1, 0, 0)
    leader.do(DeleteSchedule("s"))
    leader.replace()
    assert leader.machine.state.memory(Schedules).figures(leader.wall) == (0, 0, 0, 0, 1, 0, 0)
