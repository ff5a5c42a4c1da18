"""What the leader computes for schedules is bounded. Work is counted, not timed."""

import pytest

from taskq.cron import due_times
from taskq.cron.due_times import Timing
from taskq.cron.expression import Effort
from taskq.machine.schedules import admission, planner, questions
from taskq.machine.schedules.planner import Planner
from taskq.messages.schedules import DeclareSchedules, GetSchedule, ListSchedules, PutSchedule
from tests.unit.schedules.leader import START, Leader, ms

DAY = 86_400_000
SKIPPED = "*/15 2 * 3 0L"  # in Berlin
LEAP_MONDAY = "0 0 */28 2 MON#5"
# One search that finds nothing.
SEARCH = 2_000


def put(cron, name="s", **fields):
    return PutSchedule(name, "q", cron=cron, **{"timezone": "Europe/Berlin", **fields})


@pytest.fixture
def steps(monkeypatch):
    """Returns the steps of all searches since its last call."""
    counted, search = [], due_times._next_match

    def counting(*arguments):
        found = search(*arguments)
        counted.append(found[1])
        return found

    def taken():
        total = sum(counted)
        counted.clear()
        return total

    monkeypatch.setattr(due_times, "_next_match", counting)
    return taken


@pytest.mark.parametrize(
    ("cron", "after", "due", "most"),
    [
        (SKIPPED, "2027-01-01T00:00Z", None, SEARCH),
        (f"* {SKIPPED}", "2027-01-01T00:00Z", None, SEARCH),
        (LEAP_MONDAY, "2072-03-01T00:00Z", "2112-02-28T23:00Z", 60),
        ("59 59 23 31 12 *", "2027-01-01T00:00Z", "2027-12-31T22:59:59Z", 30),
        # In the hour that is repeated: its first pass, and its second.
        ("* * * * * *", "2027-10-31T00:00:01Z", "2027-10-31T00:00:02Z", 60),
        ("* 0-59 2 * * *", "2027-10-31T01:00:01Z", "2027-11-01T01:00Z", 60),
    ],
)
def test_one_search(cron, after, due, most):
    effort = Effort()
    found = Timing(cron, None, "Europe/Berlin", None, None, 0).following(ms(after), effort)
    assert found == (ms(due) if due else 0)
    assert effort.steps <= most


@pytest.mark.parametrize(
    ("command", "why", "in_code"),
    [
        (put(SKIPPED), "clocks of Europe/Berlin skip", True),
        (put("0 0 */31 * 1#2"), "matches no date", True),
        (put("@yearly", start_wall_ms=START, end_wall_ms=START + DAY), "start and end", True),
        (put("@daily", end_wall_ms=START - DAY), "later end", False),
        (put("@yearly", end_wall_ms=START + DAY), "later end", False),
        (put("", every_ms=1000, start_wall_ms=1, end_wall_ms=START - 1), "later end", False),
    ],
)
def test_a_schedule_that_is_never_due_is_refused(command, why, in_code):
    leader, declaration = Leader(), DeclareSchedules("shop", [command])
    state = leader.machine.state
    assert why in admission.admitted(state, command, START).message
    assert (admission.admitted(state, declaration, START) != declaration) == in_code
    leader.do(command)  # as version 0.2.0 accepted it
    assert admission.admitted(state, command, START) == command


def test_a_declared_schedule_that_has_ended_gets_a_warning():
    declaration = DeclareSchedules("shop", [put("@daily", end_wall_ms=START - DAY)])
    assert "end has passed" in Leader().do(declaration).warnings[0]


def test_admission_of_a_full_declaration(steps):
    puts = [put(f"{n % 60} {n // 60} */28 2 MON#5", f"s{n}") for n in range(1000)]
    declaration = DeclareSchedules("shop", puts)
    assert admission.admitted(Leader().machine.state, declaration, START) == declaration
    assert steps() <= admission.STEPS_MAX + SEARCH


def test_stored_schedules_that_are_never_due_hold_up_nothing(steps):
    leader = Leader()
    leader.apply(*(put(SKIPPED, f"never{n}") for n in range(100)), put("", every_ms=1000))
    assert len(leader.machine.ask(ListSchedules()).schedules) == 100
    assert steps() <= questions.STEPS_MAX + SEARCH
    for _ in ("planned", "reviewed"):
        leader.planner = Planner()
        while leader.planner.next_wake(leader.machine.state, leader.wall) <= leader.wall:
            fire = leader.plan()
            assert steps() <= planner.STEPS_MAX + 2 * SEARCH
            if fire is not None:
                leader.apply(fire)
    leader.planner, leader.wall = Planner(), START + 1000
    assert [one.name for one in leader.plan().firings] == ["s"]


def test_an_outage_of_many_expressions(steps):
    leader = Leader()
    leader.apply(*(put(f"{n} * * * * *", f"s{n}") for n in range(10)))
    leader.settle()
    leader.wall += 400 * DAY
    steps()
    while (fire := leader.plan()) is not None:
        assert steps() <= planner.STEPS_MAX + 20 * planner.MISSED_COUNT_MAX
        leader.apply(fire)
    assert sorted(leader.dues()) == [400 * 86_400 + n - 60 * bool(n) for n in (*range(1, 10), 0)]


def test_a_hundred_rare_due_times(steps):
    leader = Leader()
    leader.do(put(LEAP_MONDAY))
    assert len(leader.machine.ask(GetSchedule("s", 100)).next_wall_ms) == 100
    assert steps() <= 5_000
