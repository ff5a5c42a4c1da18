"""Cron through changes of the clock, against a person who watches that clock."""

import random
from datetime import UTC, datetime, timedelta
from itertools import islice, pairwise
from zoneinfo import ZoneInfo

import pytest
from cronsim import CronSim, CronSimError

from taskq.cron.due_times import Timing, check_cron
from tests.unit.schedules.leader import ms

STEP = timedelta(minutes=15)
ALL = range(24)
# Expression -> its minutes, its hours, and whether these are fixed times of day.
EXPRESSIONS = {
    **{f"{m} {h} * * *": ([m], [h], True) for m in (0, 15, 45) for h in (23, 0, 1, 2, 3)},
    "0,30 1-3 * * *": ([0, 30], [1, 2, 3], True),
    "0 30 2 * * *": ([30], [2], True),
    "*/15 * * * *": ([0, 15, 30, 45], ALL, False),
    "0 * * * *": ([0], ALL, False),
    "45 */2 * * *": ([45], ALL[::2], False),
    "*/30 3 * * *": ([0, 30], [3], False),
}


def timing(cron: str, zone: str = "UTC") -> Timing:
    return Timing(cron, None, zone, None, None, 0)


def watched(cron: str, zone: ZoneInfo, moments: list[datetime]) -> list[int]:
    minutes, hours, fixed = EXPRESSIONS[cron]
    latest = moments[0].astimezone(zone).replace(tzinfo=None)
    found = []
    for moment in moments[1:]:
        shown = moment.astimezone(zone).replace(tzinfo=None)
        reached = [latest + STEP * (n + 1) for n in range((shown - latest) // STEP)]
        latest = max(latest, shown)
        if any(
            one.minute in minutes and one.hour in hours for one in (reached if fixed else [shown])
        ):
            found.append(int(moment.timestamp() * 1000))
    return found


@pytest.mark.lengthy
@pytest.mark.parametrize(
    ("name", "year"),
    [
        ("Europe/Berlin", 2024),
        ("Pacific/Chatham", 2024),  # changes at 02:45
        ("Australia/Lord_Howe", 2024),  # by half an hour
        ("America/Santiago", 2024),  # at midnight
        ("Antarctica/Troll", 2024),  # by two hours
        ("Europe/Dublin", 2024),  # winter time is the exception
        ("Africa/Casablanca", 2024),  # for Ramadan
        ("Pacific/Apia", 2011),  # left out a day
    ],
)
def test_both_changes_of_the_clock(name: str, year: int) -> None:
    zone = ZoneInfo(name)
    days = [datetime(year, 1, 1, tzinfo=UTC) + timedelta(n) for n in range(366)]
    offsets = {day: day.astimezone(zone).utcoffset() for day in days}
    changes = [day for day, after in pairwise(days) if offsets[day] != offsets[after]]
    assert len(changes) >= 2
    for day in changes:
        moments = [day + STEP * n for n in range(-96, 4 * 96)]
        change = next(
            n for n, at in enumerate(moments) if at.astimezone(zone).utcoffset() != offsets[day]
        )
        near = [
            int(at.timestamp() * 1000) for at in (moments[0], *moments[change - 9 : change + 9])
        ]
        for cron in EXPRESSIONS:
            expected = watched(cron, zone, moments)
            for after in near:
                wanted = next(due for due in expected if due > after)
                assert timing(cron, name).following(after) == wanted, (cron, after)


@pytest.mark.parametrize(
    ("cron", "dates"),
    [
        ("@Monthly", ["2027-02-01T00:00Z", "2027-03-01T00:00Z"]),
        ("0 9 L * *", ["2027-01-31T09:00Z", "2027-02-28T09:00Z"]),
        ("0 9 * * mon#1", ["2027-01-04T09:00Z", "2027-02-01T09:00Z"]),
        ("0 0 29 2 *", ["2028-02-29T00:00Z", "2032-02-29T00:00Z"]),
        ("0 0 5 * SUN", ["2027-01-03T00:00Z", "2027-01-05T00:00Z"]),
        ("*/20 * * * * *", ["2027-01-01T00:00:20Z", "2027-01-01T00:00:40Z"]),
    ],
)
def test_spellings(cron: str, dates: list[str]) -> None:
    times = timing(cron).times(timing(cron).following(ms("2027-01-01T00:00Z")))
    assert list(islice(times, 2)) == [ms(date) for date in dates]


def test_matches_are_those_that_cronsim_finds() -> None:
    draw = random.Random(1)

    def field(low: int, high: int, *more: str) -> str:
        one, other = sorted(draw.choices(range(low, high + 1), k=2))
        forms = [f"{one}", f"{one}-{other}", f"*/{other + 1}", f"{one}/3", *more]
        return draw.choice(["*", draw.choice(forms), ",".join(draw.sample(forms, 2))])

    for _ in range(300):
        fields = [field(0, 59), field(0, 59), field(0, 23), field(1, 31, "L", "LW"), field(1, 12)]
        cron = " ".join([*fields, field(0, 7, "5L", "7L", "MON#1", "0#5")][draw.randrange(2) :])
        start = datetime.fromtimestamp(draw.randrange(2 * 10**9), UTC)
        try:
            wanted = [int(one.timestamp() * 1000) for one in islice(CronSim(cron, start), 3)]
        except CronSimError:
            continue
        times = timing(cron).times(timing(cron).following(int(start.timestamp() * 1000)))
        assert list(islice(times, 3)) == wanted, (cron, start)


def test_the_calendar_ends() -> None:
    assert timing("@yearly", "Asia/Tokyo").following(ms("9999-06-01T00:00Z")) == 0


@pytest.mark.parametrize(
    "cron", ["* * *", "61 * * * *", "0 0 30 2 *", "0 0 */31 * 1#2", "@reboot", " "]
)
def test_invalid_expressions(cron: str) -> None:
    with pytest.raises(ValueError, match=r"^cron: "):
        check_cron(cron, "UTC")


@pytest.mark.parametrize("zone", ["Mars/Base", "Europe", "localtime", "../UTC", "+01:00", "UTC/X"])
def test_invalid_zones(zone: str) -> None:
    with pytest.raises(ValueError, match=r"^timezone: "):
        check_cron("@daily", zone)
