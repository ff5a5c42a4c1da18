"""A carried variable arrives as it was set, or the submit raises an error."""

import enum
import json
from contextvars import Context, ContextVar
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from taskq.functions.hooks.carry import Carry

setting: ContextVar[Any] = ContextVar("setting")
carry = Carry([setting])


def arrived(headers: dict[str, str]) -> Any:
    context = Context()
    context.run(carry.restore, headers)
    return context[setting]


@pytest.mark.parametrize(
    "value",
    [
        "2027-01-31",
        date(2027, 1, 31),
        datetime(2027, 1, 31, 8, tzinfo=ZoneInfo("Europe/Berlin")),
        timedelta(minutes=5),
        {"budget": Decimal("9.90"), 7: [True]},
    ],
)
def test_a_value_keeps_its_type(value: object) -> None:
    with setting.set(value):
        headers = carry.headers()
    assert repr(arrived(headers)) == repr(value)


def test_unique_keys_and_other_programs_see_a_date_as_text() -> None:
    with setting.set(date(2027, 1, 31)):
        headers = carry.headers()
    assert carry.in_keys(headers) == {"setting": "2027-01-31"}
    assert json.loads(headers["taskq-carry-setting"]) == "2027-01-31"


@pytest.mark.parametrize("header", ['"north"', "north"])
def test_a_header_may_be_json_or_plain_text(header: str) -> None:
    assert arrived({"taskq-carry-setting": header}) == "north"


def test_an_enum_is_refused() -> None:
    plan = enum.Enum("Plan", ["FREE"])
    with setting.set(plan.FREE), pytest.raises(TypeError, match=r"carry: setting .* plain data"):
        carry.headers()
