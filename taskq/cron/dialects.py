"""Translates cron lines of other tools into the form that every version of a node reads.

A line that version 0.2.0 accepts is never changed. A line that cannot be translated raises
ValueError that says what to write.
"""

from __future__ import annotations

import math
import re
from contextlib import suppress
from typing import NamedTuple

from taskq.cron.expression import WORDS
from taskq.text.duration import parse_duration, parse_duration_ms
from taskq.text.spelling import plain

WEEKDAYS = ("SUNDAY", "MONDAY", "TUESDAY", "WEDNESDAY", "THURSDAY", "FRIDAY", "SATURDAY")
_MONTHS = (
    *("JANUARY", "FEBRUARY", "MARCH", "APRIL", "MAY", "JUNE", "JULY"),
    *("AUGUST", "SEPTEMBER", "OCTOBER", "NOVEMBER", "DECEMBER"),
)


class Field(NamedTuple):
    """A field of an expression: what it counts, its values, and the names of these."""

    unit: str
    values: range
    names: tuple[str, ...] = ()

    def number(self, text: str) -> int | None:
        """The value of a number or a short name; None if the field has no such value."""
        names = [name[:3] for name in self.names]
        if text.upper() in names:
            return self.values[names.index(text.upper())]
        if self.names is WEEKDAYS and text == "7":
            return 0
        return int(text) if re.fullmatch("[0-9]+", text) and int(text) in self.values else None


# An expression of five fields lacks the first.
FIELDS = (
    Field("second", range(60)),
    Field("minute", range(60)),
    Field("hour", range(24)),
    Field("day", range(1, 32)),
    Field("month", range(1, 13), _MONTHS),
    Field("weekday", range(7), WEEKDAYS),
)

_DASHES = dict.fromkeys(map(ord, "\u2010\u2011\u2012\u2013\u2014\u2212"), "-")
_ZONE_FIRST = re.compile(r"(?:CRON_)?TZ ?= ?(\S+) (.+)", re.IGNORECASE)
_ZONE_LAST = re.compile(r"(.+) (UTC|(?!SAT)[A-Z]{2,3}T|[A-Za-z]{2,}(?:/[A-Za-z][A-Za-z0-9_+-]*)+)")
_INTERVAL = re.compile(r"@every (.+)|rate ?\((.+)\)", re.IGNORECASE)
_USUAL = re.compile(r"(\*|[0-9]+)(/[0-9]+)?")
_AWS = re.compile(r"cron ?\((.+)\)", re.IGNORECASE)
# systemd's OnCalendar: weekdays, date and time of day.
_CALENDAR = re.compile(
    r"(?:(?P<weekday>[A-Za-z]{3}[A-Za-z,.-]*) )?(?:\*-(?P<month>[0-9*,./]+)-(?P<day>[0-9*,./]+) )?"
    r"(?P<hour>[0-9*,./]+):(?P<minute>[0-9*,./]+)(?::00)?"
)
_OTHER_WORDS = {
    "minutely": "* * * * *",
    "quarterly": "0 0 1 1,4,7,10 *",
    "semiannually": "0 0 1 1,7 *",
}


class CronLine(NamedTuple):
    """Either `cron` or `every`, a duration as it was written. `timezone` is empty unless the line
    names one. `quartz_weekday`: a number in it that was read as Quartz does, with 1 for Sunday."""

    cron: str
    every: str
    timezone: str
    quartz_weekday: int | None = None

    @property
    def every_ms(self) -> int | None:
        """Raises ValueError."""
        try:
            return math.ceil(round(parse_duration(self.every) * 1000, 3)) if self.every else None
        except ValueError as error:
            raise ValueError(f"cron: {error}") from None


def translate(written: str) -> CronLine:
    """Raises ValueError. The result may still be invalid: `Expression` tells."""
    text, zone = " ".join(plain(written).translate(_DASHES).split()), ""
    if found := _ZONE_FIRST.fullmatch(text):
        zone, text = plain(found[1]), found[2]
    elif found := _ZONE_LAST.fullmatch(text):
        text, zone = found[1], found[2]
    if found := _INTERVAL.fullmatch(text):
        return CronLine("", found[1] or found[2], zone)
    try:
        return CronLine(_expression(text), "", zone, _quartz_weekday(text) or None)
    except ValueError as error:
        raise ValueError(f"cron: {written!r} {error}") from None


def _expression(text: str) -> str:
    if text.lower() in WORDS:
        return text
    if text[:1] == "@" and text[1:].lower() in _OTHER_WORDS:
        return _OTHER_WORDS[text[1:].lower()]
    aws = _AWS.fullmatch(text)
    fields = (aws[1] if aws else text).split()
    if len(fields) < 5 and (advice := _advice(text)):
        raise ValueError(advice)
    # AWS has no second and ends with the year, so its ? stands where Quartz cannot have one.
    if len(fields) == 6 and (aws or "?" in (fields[2], fields[4])):
        fields = _without_year(fields)
        fields[-1] = _from_sunday_as_1(fields[-1])
    elif len(fields) == 7:
        fields = _without_year(fields)
        if _quartz_weekday(text) != 0:  # Quartz has no weekday 0, so such a line counts as cron
            fields[5] = _from_sunday_as_1(fields[5])
            # FRIL is stored as 5L, which among six fields would get a warning about Quartz.
            if len(fields) == 6 and fields[0] == "0" and fields[5].upper().endswith("L"):
                del fields[0]
    if len(fields) > 6:
        raise ValueError("has too many fields. Write only the times, without a user or a command")
    if len(fields) < 5:
        return text
    if any(one.endswith(",") or one.startswith(",") for one in fields):
        raise ValueError("has a space in a list. Remove the space beside the comma")
    if len(fields) == 6 and _ends_with_second(fields):
        _without_year(fields)
        moved = " ".join([fields[5], *fields[:5]])
        raise ValueError(f"does not end with a weekday. The second comes first: {moved!r}")
    pairs = zip(FIELDS[-len(fields) :], fields, strict=True)
    return " ".join(",".join(_term(field, one) for one in text.split(",")) for field, text in pairs)


def _ends_with_second(fields: list[str]) -> bool:
    numbers = re.findall("(?<![#/0-9])[0-9]+", fields[5])
    return any(int(one) > 7 for one in numbers) or fields[4][:3].upper() in map(_short, range(7))


def _advice(text: str) -> str:
    """What to write in place of something that has no fields."""
    word = text.lower()
    if word == "@reboot":
        return "is not a time. Use @app.on_process_start, or submit the task when you deploy"
    if word == "weekly":
        return "is not an expression. Write '@weekly' for Sundays, or '0 0 * * MON'"
    if f"@{word}" in WORDS or word in _OTHER_WORDS:
        return f"is not an expression. Write '@{word}'"
    if word.startswith("at("):
        return "is a single date. Submit the task with at= instead of a schedule"
    if found := _CALENDAR.fullmatch(text):
        parts = (found[name] or "*" for name in ("minute", "hour", "day", "month", "weekday"))
        line = re.sub(r"\b0([0-9])", r"\1", " ".join(parts)).replace("..", "-").upper()
        if not (found["weekday"] and (found["day"] or "*") != "*"):
            return f"is a calendar event, as in systemd. Write {line!r}"
    if repeated := re.fullmatch(r"(?:every |r[0-9]*/(?:.*/)?)?(.+)", text, re.IGNORECASE):
        with suppress(ValueError):
            parse_duration_ms(repeated[1])
            return f"is a duration. Write every={repeated[1]!r} instead of cron"
    return ""


def _without_year(fields: list[str]) -> list[str]:
    """A last field that is not a year stays."""
    if fields[-1] in ("*", "?"):
        return fields[:-1]
    if re.match("[0-9]{4}", fields[-1]):
        raise ValueError("includes a year. Write * instead, and give the schedule start and end")
    return fields


def _from_sunday_as_1(weekdays: str) -> str:
    """AWS and Quartz count weekdays from 1 for Sunday."""
    for day in range(7):
        weekdays = re.sub(rf"(?i)(?<![^,]){_short(day)}(?=/)", str(day + 1), weekdays)
    # Their steps end on Saturday, and those of cron on the Sunday after it.
    weekdays = re.sub(
        r"(?<![^,])([1-7])/([1-9][0-9]*)",
        lambda one: ",".join(map(str, range(int(one[1]), 8, int(one[2])))),
        weekdays,
    )
    named = re.sub(r"(?<![#/0-9])0?[1-7](?![0-9])", lambda one: _short(int(one[0]) - 1), weekdays)
    return "SAT" if named.upper() == "L" else named


def _quartz_weekday(text: str) -> int | None:
    """The lowest number among the weekdays of a line of seven fields."""
    fields = (aws[1] if (aws := _AWS.fullmatch(text)) else text).split()
    numbers = re.findall("(?<![#/0-9])[0-9]+", fields[5]) if len(fields) == 7 else []
    return min(map(int, numbers), default=None)


def _short(weekday: int) -> str:
    return WEEKDAYS[weekday][:3]


def _term(field: Field, term: str) -> str:
    if _USUAL.fullmatch(term):
        return term
    if term == "?" and field.unit in ("day", "weekday"):
        return "*"
    if re.fullmatch(r"H(\(.*\))?(/[0-9]+)?|[0-9]*~[0-9]*(/[0-9]+)?", term, re.IGNORECASE):
        raise ValueError(
            f"has a random {field.unit}. Write a number or * for {term}, and spread the runs with"
            " jitter"
        )
    if field.unit == "day" and re.fullmatch("[0-9]+W|L-[0-9]+", term, re.IGNORECASE):
        raise ValueError(f"has the day {term}, which is not supported. Write a number, L or LW")
    if field.unit == "weekday" and term.upper() == "L":
        raise ValueError("has L without a weekday. Write SAT, or 5L for the last Friday of a month")
    term = re.sub("[A-Za-z]{4,}", lambda word: _name(field, word[0]), term)
    return _forwards(field, "*" + term if term.startswith("/") else term)


def _name(field: Field, word: str) -> str:
    """MON for Monday, and 5L for FRIL."""
    if field.unit == "weekday" and word[3:].upper() == "L" and field.number(word[:3]) is not None:
        return f"{field.number(word[:3])}L"
    return word[:3] if any(name.startswith(word.upper()) for name in field.names) else word


def _forwards(field: Field, term: str) -> str:
    """A range that goes past the end of its field, such as FRI-MON or 22-2, as a list."""
    found = re.fullmatch(r"(\w+)-(\w+)(?:/([1-9][0-9]*))?", term)
    first, last = (field.number(found[1]), field.number(found[2])) if found else (None, None)
    if found is None or first is None or last is None:
        return term
    if field.unit == "weekday" and "7" in (found[1], found[2]):  # Sunday, at either end
        return term if found[2] == "7" else f"0{term[1:]}"
    if first <= last:
        return term
    if field.unit != "weekday" and not found[3]:
        return f"{first}-{field.values[-1]},{field.values[0]}-{last}"
    chosen = [*range(first, field.values.stop), *range(field.values.start, last + 1)]
    named = field.unit == "weekday" and found[1].isalpha()
    return ",".join(_short(one) if named else str(one) for one in chosen[:: int(found[3] or 1)])
