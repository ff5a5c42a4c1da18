"""Parses and formats durations such as `5`, `5s`, `500 ms`, `1h30m`, `2 days` or `PT5M`."""

import re
from fractions import Fraction
from functools import lru_cache

# Maps the length of each unit, in milliseconds, to its accepted spellings.
_SPELLINGS = {
    1: ("ms", "msec", "msecs", "millisecond", "milliseconds"),
    1000: ("s", "sec", "secs", "second", "seconds"),
    60_000: ("m", "min", "mins", "minute", "minutes"),
    3_600_000: ("h", "hr", "hrs", "hour", "hours"),
    86_400_000: ("d", "day", "days"),
    604_800_000: ("w", "wk", "wks", "week", "weeks"),
}
_UNITS = {word: size for size, words in _SPELLINGS.items() for word in words}
# `\d` is avoided because it matches non-ASCII digits. The length is limited to keep parsing fast.
_NUMBER = r"[0-9]{1,20}(?:\.[0-9]{1,18})?"
_PART = re.compile(rf"\s*({_NUMBER})\s*([a-z]+)")
# An ISO 8601 duration. Group 1 is the date part, where M means months. Group 2 is the time part.
_ISO = re.compile(rf"p(?=.)((?:{_NUMBER}[ymwd])*)(?:t((?:{_NUMBER}[hms])+))?")
_MONTHS_OR_YEARS = re.compile(r"mo|mon|mos|months?|y|yrs?|years?")


class MonthsOrYears(ValueError):
    """Raised for a duration whose unit is, or may be, months or years."""


def parse_duration(text: str) -> float:
    """Parses a duration into seconds. A bare number means seconds. Raises ValueError."""
    lower = text.strip().lower()
    if re.fullmatch(_NUMBER, lower):
        return float(lower)
    return float(parse_duration_ms(text) / 1000)


def parse_duration_ms(text: str) -> Fraction:
    """Returns a duration in exact milliseconds. Each number needs a unit. Raises ValueError."""
    lower = text.strip().lower()
    if iso := _ISO.fullmatch(lower):
        date_part, time_part = iso.groups(default="")
        # Rewrite it in the ordinary notation, where months are "mo" and minutes are "m".
        lower = date_part.replace("m", "mo") + time_part
    parts = []
    if re.fullmatch(f"({_PART.pattern})+", lower):
        parts = _PART.findall(lower)
    if any(_MONTHS_OR_YEARS.fullmatch(unit) for _, unit in parts):
        raise MonthsOrYears(
            f"{text!r} is not a duration, because months and years differ in length; write days,"
            " such as 30d. For a schedule, cron can be @monthly or @yearly"
        )
    if not parts or any(unit not in _UNITS for _, unit in parts):
        raise ValueError(f"{text!r} is not a duration; write for example 5s, 500ms, 1h30m or 2d")
    refuse_capital_m(text)
    return sum((Fraction(number) * _UNITS[unit] for number, unit in parts), Fraction())


def refuse_capital_m(text: str) -> None:
    """Raises MonthsOrYears if a duration or rate has the unit M, which other tools read as months.

    M means minutes only next to hours or seconds, and in an ISO 8601 duration, which starts with P.
    """
    if "M" not in text:
        return
    units = re.findall("[A-Za-z]+", re.sub("(?i)per", " ", text))  # In a rate, "per" is no unit.
    if "M" in units and not any(unit[0] in "hHsSpP" for unit in units):
        raise MonthsOrYears(
            f"in {text.strip()!r}, M could mean minutes or months; write m for minutes, or 30d for"
            " about a month. For a schedule, cron can be @monthly"
        )


@lru_cache  # a long table can contain the same duration thousands of times
def duration_text(secs: float) -> str:
    """Formats a duration with at most two adjacent units, such as "0.25 s" or "2 min 5 s"."""
    if secs < 60:
        return f"{secs:.3g} s"
    remaining = round(secs)
    parts = []
    for unit_secs, unit in ((86400, "d"), (3600, "h"), (60, "min"), (1, "s")):
        count, remaining = divmod(remaining, unit_secs)
        if count:
            parts.append(f"{count} {unit}")
        elif parts:
            break
    return " ".join(parts[:2])
