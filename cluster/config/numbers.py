"""Numbers as people and templates write them. Raises `Misspelt`, whose reason a mistake quotes.

0100 is a hundred, not YAML's octal 64; Helm writes 1e+06 for a million; 1.000 is a thousand to some
and one to others, and so is refused.
"""

from __future__ import annotations

import re
from fractions import Fraction

from pydantic_core import PydanticCustomError

from taskq.text.duration import parse_duration_ms
from taskq.text.spelling import plain

_WITH_BASE = re.compile(r"0(x[0-9a-f_]+|b[01_]+|o[0-7_]+)", re.IGNORECASE)
# ASCII only, and short: a long number takes time.
_NUMBER = re.compile(r"[+-]?([0-9][0-9_]*\.?[0-9_]*|\.[0-9]+)(e[+-]?[0-9]{1,3})?", re.IGNORECASE)
_IN_GROUPS = re.compile(r"[0-9]{1,3}([.,' ][0-9]{3})+")
_CLOCK = re.compile(r"([0-9]{1,4}:)?([0-9]{1,4}):([0-5]?[0-9](?:\.[0-9]{0,9})?)")
LENGTH_MAX = 60
MISSPELT = "misspelt"

# The length of a unit, as keys name it, in milliseconds.
UNITS_MS = {"milliseconds": 1, "seconds": 1000, "days": 86_400_000}


def misspelt(reason: str) -> PydanticCustomError:
    """An error whose reason stands in the mistake, before what is allowed. `reason` never holds a
    value: it may be a secret."""
    return PydanticCustomError(MISSPELT, "{reason}", {"reason": reason})


def parse_number(text: str) -> Fraction:
    """The number, exactly. Raises Misspelt, and ValueError for what is no number."""
    text = plain(text)
    if len(text) > LENGTH_MAX:
        raise ValueError("the number is too long")
    if _WITH_BASE.fullmatch(text):
        return Fraction(int(text, 0))
    if _NUMBER.fullmatch(text):
        return Fraction(text.replace("_", ""))
    if _IN_GROUPS.fullmatch(text):
        raise misspelt("write the number without separators")
    if re.fullmatch(r"[0-9]+,[0-9]+", text):
        raise misspelt("use a decimal point, not a comma")
    raise ValueError("not a number")


def parse_whole(text: str) -> int:
    """A whole number. Raises as `parse_number`."""
    if _IN_GROUPS.fullmatch(plain(text)):
        raise misspelt("write the number without separators")
    number = parse_number(text)
    if number.denominator != 1:
        raise ValueError("not an integer")
    return int(number)


def parse_time(text: str, unit: str) -> Fraction:
    """A length of time in `unit`: a number of it, or numbers with units of their own, such as
    1h30m; for seconds 1:30 is a minute and a half. Raises as `parse_number`."""
    text = plain(text)
    if unit == "seconds" and (clock := _CLOCK.fullmatch(text)):
        hours = int((clock[1] or "0:")[:-1])
        return hours * 3600 + int(clock[2]) * 60 + Fraction(clock[3].rstrip("."))
    if (
        re.match("[0-9]|PT?[0-9]", text, re.IGNORECASE)
        and text[-1:].isalpha()
        and not _WITH_BASE.fullmatch(text)
    ):
        return parse_duration_ms(text) / UNITS_MS[unit]
    return parse_number(text)
