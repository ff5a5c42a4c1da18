"""Each duty as a pure function of the machine and the two clocks."""

from typing import Any

import pytest

from cluster.monitors import duties
from taskq import commands
from taskq.machine.machine import Applied, Machine
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.view import MemoryView
from tests.unit.server.rig import claim, submit, task_id

WALL = 1_800_000_000_000
DAY_MS = 86_400_000


class Log:
    """A machine and the two clocks."""

    def __init__(self, **settings: int) -> None:
        self.machine = Machine(MemoryView())
        self.elapsed = 0
        self.wall = WALL
        if settings:
            self.apply(commands.Configure(settings))

    def apply(self, *commands_: Any) -> Applied:
        return self.machine.apply(encode_entry(self.elapsed, self.wall, commands_))

    def pass_ms(self, passed: int) -> None:
        self.elapsed += passed
        self.wall += passed

    @property
    def now(self) -> tuple[Machine, int, int]:
        return self.machine, self.elapsed, self.wall


def test_nothing_is_due_in_an_empty_queue() -> None:
    log = Log()
    assert duties.propose_advance(*log.now) is None
    assert duties.advance_wake_ms(*log.now) == duties.ADVANCE_POLL_MS
    assert duties.propose_time_mark(*log.now) is None
    assert duties.propose_retain(*log.now) is None
    assert duties.retain_wake_ms(*log.now) == duties.RETAIN_POLL_MS


@pytest.mark.parametrize(
    ("made", "due_ms"),
    [
        ((submit(1, delay_ms=700),), 700),
        ((submit(1, run_at_wall_ms=WALL + 900),), 900),
        ((submit(1, ttl_ms=400),), 400),
        ((submit(1), claim(lease_ms=1_000)), 1_000),
        ((commands.RegisterWorker(b"w" * 16, heartbeat_interval_ms=300),), 600),
    ],
)
def test_an_advance_is_due_exactly_when_something_is(made: tuple[Any, ...], due_ms: int) -> None:
    log = Log()
    log.apply(*made)
    assert duties.advance_wake_ms(*log.now) == due_ms
    log.pass_ms(due_ms - 1)
    assert duties.propose_advance(*log.now) is None
    assert duties.advance_wake_ms(*log.now) == 1
    log.pass_ms(1)
    assert duties.advance_wake_ms(*log.now) == 0
    command = duties.propose_advance(*log.now)
    assert command == commands.Advance()
    log.apply(command)
    assert duties.propose_advance(*log.now) is None


def test_a_task_that_fails_comes_back_by_an_advance() -> None:
    log = Log()
    log.apply(submit(1, backoff_ms=1_000), claim())
    log.apply(commands.TaskResult(task_id(1), 1, False, None, "boom"))
    wait = duties.advance_wake_ms(*log.now)
    assert 800 <= wait <= 1_200
    log.pass_ms(wait)
    command = duties.propose_advance(*log.now)
    assert log.apply(command).readied == {"q"}


def test_a_mark_keeps_cluster_time_while_something_waits_for_it() -> None:
    log = Log()
    log.apply(submit(1, delay_ms=3_600_000))
    assert duties.time_mark_wake_ms(*log.now) == 10_000
    log.pass_ms(9_999)
    assert duties.propose_time_mark(*log.now) is None
    assert duties.time_mark_wake_ms(*log.now) == 1
    log.pass_ms(1)
    command = duties.propose_time_mark(*log.now)
    assert command is not None
    log.apply(command)
    assert log.machine.elapsed_ms == 10_000
    assert duties.propose_time_mark(*log.now) is None


def test_no_mark_where_nothing_waits_for_cluster_time() -> None:
    log = Log()
    log.apply(submit(1), submit(2, run_at_wall_ms=WALL + DAY_MS))
    log.pass_ms(3_600_000)
    assert duties.propose_time_mark(*log.now) is None


def finished(log: Log, number: int) -> None:
    log.apply(submit(number), commands.CancelTask(task_id(number)))


def test_a_mark_an_hour_keeps_the_age_of_what_has_ended() -> None:
    """An idle cluster that is restarted every week would keep it for ever."""
    log = Log()
    log.apply(commands.RaiseLevel(2))
    log.pass_ms(10 * DAY_MS)
    assert duties.propose_time_mark(*log.now) is None
    finished(log, 1)
    log.pass_ms(duties.AGE_MARK_MS - 1)
    assert (duties.propose_time_mark(*log.now), duties.time_mark_wake_ms(*log.now)) == (None, 1)
    log.pass_ms(1)
    assert duties.propose_time_mark(*log.now) is not None


def test_from_level_2_on_no_calendar_makes_anything_old() -> None:
    log = Log()
    log.apply(commands.RaiseLevel(2))
    finished(log, 1)
    for wall in (WALL + 365 * DAY_MS, WALL - 365 * DAY_MS):
        log.wall = wall
        assert duties.propose_retain(*log.now) is None
        assert duties.dead_letter_warning(log.machine) == ""
    log.pass_ms(8 * DAY_MS)
    assert duties.propose_retain(*log.now) == commands.Retain()


def test_ended_tasks_go_when_their_time_is_over() -> None:
    log = Log(retention_ms=60_000)
    finished(log, 1)
    due = 60_000 + duties.COLLECT_MS
    assert duties.retain_wake_ms(*log.now) == duties.RETAIN_POLL_MS
    log.pass_ms(due - 1)
    assert (duties.propose_retain(*log.now), duties.retain_wake_ms(*log.now)) == (None, 1)
    log.pass_ms(1)
    command = duties.propose_retain(*log.now)
    assert command == commands.Retain()
    log.apply(command)
    assert log.machine.ask(commands.QueryStatus(task_id(1))).code == "NOT_FOUND"
    assert duties.propose_retain(*log.now) is None


def test_retention_keeps_up_with_the_load_and_works_off_a_backlog_in_pieces() -> None:
    log, pace = Log(retention_size_max=1_000), duties.RetentionPace()
    limits = []
    for first, count in ((1, 700), (701, 0), (701, 150), (851, 3)):
        for number in range(first, first + count):
            finished(log, number)
        limits.append(pace.propose(*log.now).limit)
    assert limits == [commands.Retain().limit, duties.PIECE_COUNT, 300, duties.PIECE_COUNT]


def test_ended_tasks_go_when_they_take_too_much() -> None:
    log = Log(retention_size_max=1_000)
    for number in range(1, 10):
        finished(log, number)
    assert duties.retain_wake_ms(*log.now) == 0
    log.apply(duties.propose_retain(*log.now))
    assert log.machine.ask(commands.GetStats()).finished_size <= 1_000
    assert duties.propose_retain(*log.now) is None


def test_people_are_warned_a_day_before_dead_letters_are_too_old() -> None:
    day_ms = 86_400_000
    log = Log(dead_retention_ms=3 * day_ms)
    log.apply(submit(1, max_retries=0), claim(1))
    log.apply(commands.TaskResult(task_id(1), 1, False, None, "boom"))
    assert duties.dead_letter_warning(log.machine) == ""
    log.pass_ms(2 * day_ms - 1)
    log.apply(commands.Advance(1))
    assert duties.dead_letter_warning(log.machine) == ""
    log.pass_ms(2)
    log.apply(commands.Advance(1))
    assert "within a day" in duties.dead_letter_warning(log.machine)


def test_people_are_warned_before_dead_letters_go() -> None:
    log = Log(dead_size_max=4_000)
    words = []
    for number in range(1, 16):
        log.apply(submit(number, max_retries=0), claim(number))
        log.apply(commands.TaskResult(task_id(number), number, False, None, "boom"))
        words.append(duties.dead_letter_warning(log.machine))
        assert (duties.propose_retain(*log.now) is not None) == ("exceed" in words[-1])
    assert words[0] == ""
    first_warning = next(n for n, word in enumerate(words) if word)
    first_drop = next(n for n, word in enumerate(words) if "exceed" in word)
    assert first_warning < first_drop
