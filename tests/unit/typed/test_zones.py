"""A datetime arrives in its time zone, and its text stays as it is."""

import json
from dataclasses import dataclass
from datetime import datetime, time, timedelta, timezone
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
import pytz
from dateutil import tz

from taskq import App
from taskq.functions.function import run
from taskq.typed.notes import Note
from taskq.typed.zones import in_zone
from tests.unit.typed.test_typed_calls import echo, travel

BERLIN = datetime(2030, 3, 25, 9, tzinfo=ZoneInfo("Europe/Berlin"))
PARIS = BERLIN.astimezone(ZoneInfo("Europe/Paris"))
OFFSET = BERLIN.astimezone(timezone(timedelta(hours=1)))
LONDON = BERLIN.astimezone(ZoneInfo("Europe/London"))
REPEATED_HOUR = datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
SKIPPED_HOUR = datetime(2030, 3, 31, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))


@dataclass(frozen=True)
class Visit:
    at: datetime


class Span(NamedTuple):
    start: datetime


class Meeting(pydantic.BaseModel, frozen=True):
    starts: pydantic.AwareDatetime = pydantic.Field(alias="startsAt")
    others: tuple[datetime, ...] = ()
    by_city: dict[str, Visit] = {}
    span: Span | None = None


class Alarm(msgspec.Struct, frozen=True):
    at: datetime


VALUES = [
    (datetime, BERLIN),
    (datetime, REPEATED_HOUR),
    (datetime, SKIPPED_HOUR),
    (datetime, REPEATED_HOUR.replace(tzinfo=None)),
    (time, BERLIN.timetz()),
    (datetime | int | None, BERLIN),
    (datetime, pytz.timezone("Europe/Berlin").localize(BERLIN.replace(tzinfo=None))),
    (list[datetime], [OFFSET, BERLIN, PARIS]),
    (dict[datetime, set[Visit]], {BERLIN: {Visit(PARIS)}}),
    (pydantic.AwareDatetime, BERLIN),
    (Meeting, Meeting(startsAt=LONDON, others=(PARIS, BERLIN), by_city={"a": Visit(PARIS)})),
    (Meeting, Meeting(startsAt=REPEATED_HOUR, span=Span(BERLIN))),
    (Alarm, Alarm(BERLIN)),
]


@pytest.mark.parametrize(("annotation", "value"), VALUES, ids=range(len(VALUES)))
def test_a_value_keeps_its_zone_and_fold(annotation, value):
    assert repr(travel(annotation, value)) == repr([value, value])
    argument, _ = travel(annotation, value, "msgpack")
    assert repr(argument) == repr(value)


def test_a_zone_of_dateutil_arrives_as_a_zone_info():
    value = BERLIN.astimezone(tz.gettz("Europe/Berlin"))
    assert repr(travel(datetime, value)) == repr([BERLIN, BERLIN])


def test_a_time_of_day_that_pytz_has_not_normalized_stays_as_it_is():
    next_week = BERLIN.astimezone(pytz.timezone("Europe/Berlin")) + timedelta(weeks=1)
    argument, _ = travel(datetime, next_week)
    assert argument.isoformat() == next_week.isoformat()


def test_a_union_with_str_keeps_a_datetime_with_a_zone():
    assert repr(travel(datetime | str, BERLIN)) == repr([BERLIN, BERLIN])


def test_a_union_with_any_accepts_a_datetime_with_a_zone():
    argument, _ = travel(datetime | Any, BERLIN)
    assert argument == BERLIN.isoformat()


def test_the_text_and_the_unique_key_have_only_the_offset():
    task = echo(datetime)[0].options(unique=True)
    assert json.loads(task.spec(BERLIN).payload) == {"args": ["2030-03-25T09:00:00+01:00"]}
    assert task.spec(BERLIN).unique == task.spec(OFFSET).unique


@pytest.mark.parametrize(("annotation", "wanted"), [(datetime, BERLIN), (Any, BERLIN.isoformat())])
def test_a_submit_by_name_has_the_zone_for_a_function_that_wants_it(annotation, wanted):
    task, received = echo(annotation)
    run(task.function, App().by_name("f").spec(BERLIN).payload, {}, None, task.rules)
    assert repr(received) == repr([wanted])
    assert type(received[0]) is type(wanted)


@pytest.mark.parametrize("zone", ["Asia/Tokyo", "Nowhere/Known", "../etc/passwd", "Europe"])
def test_the_instant_is_kept_if_the_receiver_has_other_rules_or_none(zone):
    assert in_zone(OFFSET, Note(zone=zone)) == OFFSET
