"""Reads durations such as `5`, `5s`, `500 ms`, `1h30m`, `2 days` or `PT5M`, and writes them."""

from __future__ import annotations

import re
from fractions import Fraction
from functools import lru_cache

# Each unit in milliseconds, and how people write it.
_SPELLINGS = {
    1: ("ms", "msec", "msecs", "millisecond", "milliseconds"),
    1000: ("s", "sec", "secs", "second", "seconds"),
    60_000: ("m", "min", "mins", "minute", "minutes"),
    3_600_000: ("h", "hr", "hrs", "hour", "hours"),
    86_400_000: ("d", "day", "days"),
    604_800_000: ("w", "wk", "wks", "week", "weeks"),
}
_UNITS = {word: size for size, words in _SPELLINGS.items() for word in words}
# ASCII only, and short: `\d` would take digits of every script, and a long number takes time.
_NUMBER = r"[0-9]{1,20}(?:\.[0-9]{1,18})?"
_PART = re.compile(rf"\s*({_NUMBER})\s*([a-z]+)")
# ISO 8601. Before the T, M is a month.
_ISO = re.compile(rf"p(?=.)((?:{_NUMBER}[ymwd])*)(?:t((?:{_NUMBER}[hms])+))?")
_UNEVEN = re.compile(r"mo|mon|mos|months?|y|yrs?|years?")


def parse_duration(text: str) -> float:
    """Seconds. A number without a unit is one of seconds. Raises ValueError."""
    lower = text.strip().lower()
    if re.fullmatch(_NUMBER, lower):
        return float(lower)
    return float(parse_duration_ms(text) / 1000)


def parse_duration_ms(text: str) -> Fraction:
    """Milliseconds, exactly. Each number needs a unit. Raises ValueError."""
    lower = text.strip().lower()
    if iso := _ISO.fullmatch(lower):
        lower = iso[1].replace("m", "mo") + (iso[2] or "")
    parts = _PART.findall(lower) if re.fullmatch(f"({_PART.pattern})+", lower) else []
    if any(_UNEVEN.fullmatch(unit) for _, unit in parts):
        raise ValueError(
            f"{text!r} is not a duration, because months and years differ in length; write days,"
            " such as 30d. For a schedule, cron can be @monthly or @yearly"
        )
    if not parts or any(unit not in _UNITS for _, unit in parts):
        raise ValueError(f"{text!r} is not a duration; write for example 5s, 500ms, 1h30m or 2d")
    return sum((Fraction(number) * _UNITS[unit] for number, unit in parts), Fraction())


def duration_warning(text: str) -> str:
    """A warning if a duration, or the period of a rate, has the unit M: other tools read that as
    months. Empty if it has not, or if hours or seconds beside it show that minutes are meant."""
    units = re.findall("[A-Za-z]+", text.replace("per", " "))
    if "M" not in units or any(unit[0] in "hHsSP" for unit in units):
        return ""
    return (
        f"In {text.strip()!r}, M means minutes, not months. Write m for minutes, or 30d for about a"
        " month."
    )


@lru_cache  # a long table says the same thousands of times
def duration_text(secs: float) -> str:
    """ "0.25 s", "5 s", "2 min 5 s", "3 h", "2 d 4 h": two units at most."""
    if secs < 60:
        return f"{secs:.3g} s"
    rest, words = round(secs), []
    for size, unit in ((86400, "d"), (3600, "h"), (60, "min"), (1, "s")):
        count, rest = divmod(rest, size)
        if count:
            words.append(f"{count} {unit}")
        elif words:
            break
    return " ".join(words[:2])
