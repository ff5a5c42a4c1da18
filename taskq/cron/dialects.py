"""Translates the cron syntax of other tools, such as Quartz and AWS, into taskq's syntax.

The output uses only syntax that every version of taskq understands. A line that is already in that
syntax is never changed. If a line cannot be translated, a ValueError says what to write instead.
"""

import math
import re
from contextlib import suppress
from typing import NamedTuple

from taskq.cron.expression import WORDS
from taskq.text.duration import parse_duration, parse_duration_ms
from taskq.text.spelling import plain

WEEKDAYS = ("SUNDAY", "MONDAY", "TUESDAY", "WEDNESDAY", "THURSDAY", "FRIDAY", "SATURDAY")
_MONTHS = (
    "JANUARY",
    "FEBRUARY",
    "MARCH",
    "APRIL",
    "MAY",
    "JUNE",
    "JULY",
    "AUGUST",
    "SEPTEMBER",
    "OCTOBER",
    "NOVEMBER",
    "DECEMBER",
)


class Field(NamedTuple):
    """Describes one field of a cron expression: its unit, its valid values and their names."""

    unit: str
    values: range
    names: tuple[str, ...] = ()

    def number(self, text: str) -> int | None:
        """Parses a number or a three-letter name. Returns None if it is invalid for this field."""
        names = [name[:3] for name in self.names]
        if text.upper() in names:
            return self.values[names.index(text.upper())]
        if self.names is WEEKDAYS and text == "7":
            return 0  # Both 0 and 7 mean Sunday.
        if re.fullmatch("[0-9]+", text) and int(text) in self.values:
            return int(text)
        return None


# The fields in order. A five-field expression omits the seconds.
FIELDS = (
    Field("second", range(60)),
    Field("minute", range(60)),
    Field("hour", range(24)),
    Field("day", range(1, 32)),
    Field("month", range(1, 13), _MONTHS),
    Field("weekday", range(7), WEEKDAYS),
)
# The index of the weekday in a line that begins with the seconds.
_WEEKDAY_INDEX = 5

# Replaces typographic dashes, which appear in text that was copied from documents.
_DASHES = dict.fromkeys(map(ord, "\u2010\u2011\u2012\u2013\u2014\u2212"), "-")
# A time zone before the expression, as in "CRON_TZ=Europe/Berlin 0 9 * * *".
_ZONE_FIRST = re.compile(r"(?:CRON_)?TZ ?= ?(\S+) (.+)", re.IGNORECASE)
# A time zone after the expression, as in "0 9 * * * UTC". The zone may also be a name such as
# "Europe/Berlin", or an abbreviation that ends in "T", such as "CET". "SAT" is a weekday, not a
# zone.
_ZONE_LAST = re.compile(r"(.+) (UTC|(?!SAT)[A-Z]{2,3}T|[A-Za-z]{2,}(?:/[A-Za-z][A-Za-z0-9_+-]*)+)")
# An interval, as in "@every 5m" or "rate(5 minutes)".
_INTERVAL = re.compile(r"@every (.+)|rate ?\((.+)\)", re.IGNORECASE)
# A term that needs no translation, such as "*", "5" or "*/15".
_STANDARD_TERM = re.compile(r"(\*|[0-9]+)(/[0-9]+)?")
# A number in the weekday field, unless it is a step ("/2") or a week of the month ("#2").
_WEEKDAY_NUMBER = "(?<![#/0-9])[0-9]+"
_AWS = re.compile(r"cron ?\((.+)\)", re.IGNORECASE)
# An `OnCalendar` value of systemd, such as "Mon *-*-* 09:00".
_CALENDAR = re.compile(
    r"(?:(?P<weekday>[A-Za-z]{3}[A-Za-z,.-]*) )?(?:\*-(?P<month>[0-9*,./]+)-(?P<day>[0-9*,./]+) )?"
    r"(?P<hour>[0-9*,./]+):(?P<minute>[0-9*,./]+)(?::00)?"
)
# Shorthands such as "@quarterly" that only other tools support.
_OTHER_WORDS = {
    "minutely": "* * * * *",
    "quarterly": "0 0 1 1,4,7,10 *",
    "semiannually": "0 0 1 1,7 *",
}


class CronLine(NamedTuple):
    """A translated line. It has either a `cron` expression or an `every` interval."""

    cron: str
    # The interval as the user wrote it, such as "5m".
    every: str
    # The time zone that the line specifies, or "".
    timezone: str
    # Set if the line's weekday numbers were read as in Quartz, where 1 is Sunday. It holds the
    # lowest of those numbers, which a warning to the user quotes as an example.
    quartz_weekday: int | None = None

    @property
    def every_ms(self) -> int | None:
        """The interval in milliseconds, or None. Raises ValueError if `every` is invalid."""
        if not self.every:
            return None
        try:
            milliseconds = parse_duration(self.every) * 1000
            # Remove floating-point noise before rounding up.
            return math.ceil(round(milliseconds, 3))
        except ValueError as error:
            raise ValueError(f"cron: {error}") from None


def translate(written: str) -> CronLine:
    """Translates a cron line as the user wrote it. Raises ValueError if that is impossible.

    The result is not fully validated. `Expression` does that.
    """
    # `plain` removes surrounding quotes and invisible characters.
    text = plain(written).translate(_DASHES)
    text = " ".join(text.split())
    zone = ""
    if match := _ZONE_FIRST.fullmatch(text):
        zone = plain(match[1])
        text = match[2]
    elif match := _ZONE_LAST.fullmatch(text):
        text, zone = match.groups()
    if match := _INTERVAL.fullmatch(text):
        return CronLine(cron="", every=match[1] or match[2], timezone=zone)
    try:
        return CronLine(
            cron=_expression(text),
            every="",
            timezone=zone,
            # Quartz has no weekday 0, so a line with a 0 was read with cron's numbering instead.
            quartz_weekday=_quartz_weekday(text) or None,
        )
    except ValueError as error:
        raise ValueError(f"cron: {written!r} {error}") from None


def _expression(text: str) -> str:
    """Translates an expression from which the time zone has been removed."""
    if text.lower() in WORDS:  # a supported shorthand, such as "@daily"
        return text
    if text[:1] == "@" and text[1:].lower() in _OTHER_WORDS:
        return _OTHER_WORDS[text[1:].lower()]
    aws = _AWS.fullmatch(text)
    fields = (aws[1] if aws else text).split()
    if len(fields) < 5:
        advice = _advice(text)
        if advice:
            raise ValueError(advice)
    # Both AWS and Quartz have six-field lines, and allow "?" only for the day or the weekday:
    # - AWS: minute, hour, day, month, weekday, year
    # - Quartz: second, minute, hour, day, month, weekday
    # A "?" at index 2 or 4 therefore identifies AWS.
    if len(fields) == 6 and (aws or "?" in (fields[2], fields[4])):
        fields = _without_year(fields)
        fields[-1] = _from_sunday_as_1(fields[-1])
    elif len(fields) == 7:
        fields = _without_year(fields)
        # Seven fields are Quartz's six and a year. Quartz numbers the weekdays from 1 to 7. If the
        # line has a weekday 0, it must already use cron's numbering, and is not converted.
        if _quartz_weekday(text) != 0:
            weekdays = _from_sunday_as_1(fields[_WEEKDAY_INDEX])
            fields[_WEEKDAY_INDEX] = weekdays
            # "FRIL" (the last Friday) will be translated to "5L". In a six-field line, that number
            # would cause a needless warning about ambiguous weekday numbers. Avoid the warning by
            # dropping the seconds field if it is "0", which is the default.
            if len(fields) == 6 and fields[0] == "0" and weekdays.upper().endswith("L"):
                del fields[0]
    if len(fields) > 6:
        raise ValueError("has too many fields. Write only the times, without a user or a command")
    if len(fields) < 5:
        return text  # The line is invalid, which `Expression` will report.
    if any(field.endswith(",") or field.startswith(",") for field in fields):
        raise ValueError("has a space in a list. Remove the space beside the comma")
    if len(fields) == 6 and _ends_with_second(fields):
        _without_year(fields)  # This raises a more specific error if the last field is a year.
        moved = " ".join([fields[-1], *fields[:-1]])
        raise ValueError(f"does not end with a weekday. The second comes first: {moved!r}")
    translated = []
    # The slice leaves out the seconds if the line has only five fields.
    for field, field_text in zip(FIELDS[-len(fields) :], fields, strict=True):
        terms = [_term(field, term) for term in field_text.split(",")]
        translated.append(",".join(terms))
    return " ".join(translated)


def _ends_with_second(fields: list[str]) -> bool:
    """Returns whether a six-field line seems to have its seconds last, after the weekday."""
    numbers = re.findall(_WEEKDAY_NUMBER, fields[-1])
    last_is_not_weekday = any(int(number) > 7 for number in numbers)
    fifth_is_weekday = fields[4][:3].upper() in map(_weekday_name, range(7))
    return last_is_not_weekday or fifth_is_weekday


def _advice(text: str) -> str:
    """Suggests a replacement for text that is not a cron expression, or returns ""."""
    word = text.lower()
    if word == "@reboot":
        return "is not a time. Use @app.on_process_start, or submit the task when you deploy"
    if word == "weekly":
        return "is not an expression. Write '@weekly' for Sundays, or '0 0 * * MON'"
    if f"@{word}" in WORDS or word in _OTHER_WORDS:
        return f"is not an expression. Write '@{word}'"
    if word.startswith("at("):
        return "is a single date. Submit the task with at= instead of a schedule"
    if match := _CALENDAR.fullmatch(text):
        parts = (match[name] or "*" for name in ("minute", "hour", "day", "month", "weekday"))
        # Remove leading zeros, and replace systemd's ranges such as "1..5" with "1-5".
        line = re.sub(r"\b0([0-9])", r"\1", " ".join(parts)).replace("..", "-").upper()
        # If a line has both a day and a weekday, systemd requires both to match, whereas cron
        # accepts either. Such a line has no equivalent to suggest.
        has_day_and_weekday = match["weekday"] and match["day"] not in (None, "*")
        if not has_day_and_weekday:
            return f"is a calendar event, as in systemd. Write {line!r}"
    # A duration may follow "every", or an ISO 8601 repetition prefix such as "R5/".
    if repeated := re.fullmatch(r"(?:every |r[0-9]*/(?:.*/)?)?(.+)", text, re.IGNORECASE):
        with suppress(ValueError):
            parse_duration_ms(repeated[1])
            return f"is a duration. Write every={repeated[1]!r} instead of cron"
    return ""


def _without_year(fields: list[str]) -> list[str]:
    """Removes the last field, the year, if it is a wildcard.

    Raises ValueError if that field is a specific year. With any other text in that field, the list
    is returned unchanged.
    """
    if fields[-1] in ("*", "?"):
        return fields[:-1]
    if re.match("[0-9]{4}", fields[-1]):
        raise ValueError("includes a year. Write * instead, and give the schedule start and end")
    return fields


def _from_sunday_as_1(weekdays: str) -> str:
    """Translates a weekday field of AWS or Quartz, where 1 is Sunday, into weekday names."""
    # Replace a name before a step by its number: "MON/2" becomes "2/2". In these patterns,
    # `(?<![^,])` matches at the start of the field or after a comma.
    for day in range(7):
        weekdays = re.sub(rf"(?i)(?<![^,]){_weekday_name(day)}(?=/)", str(day + 1), weekdays)
    # Expand steps into lists: "2/2" becomes "2,4,6". The step cannot be kept, because cron would
    # read "MON/2" as 1, 3, 5 and 7, and its 7 is Sunday.
    weekdays = re.sub(
        r"(?<![^,])([1-7])/([1-9][0-9]*)",
        lambda match: ",".join(map(str, range(int(match[1]), 8, int(match[2])))),
        weekdays,
    )
    # Replace numbers by names: "2,4,6" becomes "MON,WED,FRI". A lone "L" is the week's last day.
    named = re.sub(
        r"(?<![#/0-9])0?[1-7](?![0-9])", lambda match: _weekday_name(int(match[0]) - 1), weekdays
    )
    return "SAT" if named.upper() == "L" else named


def _quartz_weekday(text: str) -> int | None:
    """Returns the lowest weekday number in a seven-field line, or None if there is none."""
    aws = _AWS.fullmatch(text)
    fields = (aws[1] if aws else text).split()
    if len(fields) != 7:
        return None
    numbers = re.findall(_WEEKDAY_NUMBER, fields[_WEEKDAY_INDEX])
    return min(map(int, numbers), default=None)


def _weekday_name(weekday: int) -> str:
    """Returns a weekday's three-letter name. Sunday is 0."""
    return WEEKDAYS[weekday][:3]


def _term(field: Field, term: str) -> str:
    """Translates one of the comma-separated terms of a field."""
    if _STANDARD_TERM.fullmatch(term):
        return term
    if term == "?" and field.unit in ("day", "weekday"):
        return "*"
    # Jenkins writes a random value as "H", and OpenBSD writes it as "~".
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
    if term.startswith("/"):
        term = "*" + term
    return _unwrap_range(field, term)


def _name(field: Field, word: str) -> str:
    """Shortens a name: "MONDAY" becomes "MON", and "FRIL" (the last Friday) becomes "5L"."""
    if field.unit == "weekday" and word[3:].upper() == "L" and field.number(word[:3]) is not None:
        return f"{field.number(word[:3])}L"
    return word[:3] if any(name.startswith(word.upper()) for name in field.names) else word


def _unwrap_range(field: Field, term: str) -> str:
    """Rewrites a range that wraps around, such as "FRI-MON" or "22-2", as a list."""
    match = re.fullmatch(r"(\w+)-(\w+)(?:/([1-9][0-9]*))?", term)
    if match is None:
        return term
    first_text, last_text, step_text = match.groups()
    first = field.number(first_text)
    last = field.number(last_text)
    if first is None or last is None:
        return term
    is_weekday = field.unit == "weekday"
    # Sunday is 0 or 7. A range such as "5-7" is already valid, but "7-2" must become "0-2".
    if is_weekday and last_text == "7":
        return term
    if is_weekday and first_text == "7":
        return f"0{term[1:]}"
    if first <= last:
        return term
    if not is_weekday and not step_text:
        # For example, the hours "22-2" become "22-23,0-2".
        return f"{first}-{field.values[-1]},{field.values[0]}-{last}"
    step = int(step_text or 1)
    values = [*range(first, field.values.stop), *range(field.values.start, last + 1)]
    if is_weekday and first_text.isalpha():
        return ",".join(map(_weekday_name, values[::step]))
    return ",".join(map(str, values[::step]))
