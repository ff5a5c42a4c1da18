"""Parses the numbers, durations and sizes in a configuration.

The parsers accept the forms that people and templates commonly write:

- `0100` is one hundred, although YAML would read it as octal.
- `1e+06` is a valid integer, because Helm writes a million that way.
- `1.000` is refused as an integer, because it means one or a thousand, depending on the country.

All parsers raise ValueError for invalid text. If they can tell the user how to fix the text, they
create the error with `misspelt`.
"""

import re
from fractions import Fraction

from pydantic_core import PydanticCustomError

from taskq.text.duration import MonthsOrYears, parse_duration_ms
from taskq.text.spelling import plain

# A hexadecimal, binary or octal number, such as 0xff.
_WITH_BASE = re.compile(r"0(x[0-9a-f_]+|b[01_]+|o[0-7_]+)", re.IGNORECASE)
# A decimal number, with an optional sign, fraction and exponent.
_NUMBER = re.compile(r"[+-]?([0-9][0-9_]*\.?[0-9_]*|\.[0-9]+)(e[+-]?[0-9]{1,3})?", re.IGNORECASE)
# A number with thousands separators, such as 1,000,000.
_IN_GROUPS = re.compile(r"[0-9]{1,3}([.,' ][0-9]{3})+")
# MINUTES:SECONDS or HOURS:MINUTES:SECONDS.
_CLOCK = re.compile(r"(?:([0-9]{1,4}):)?([0-9]{1,4}):([0-5]?[0-9](?:\.[0-9]{0,9})?)")
LENGTH_MAX = 60  # characters; very long numbers are slow to parse
MISSPELT = "misspelt"  # the pydantic error type of the errors that `misspelt` creates

# The units that duration settings use, and their lengths in milliseconds.
UNITS_MS = {"milliseconds": 1, "seconds": 1000, "days": 86_400_000}


def misspelt(reason: str) -> PydanticCustomError:
    """Returns a ValueError whose `reason` is shown to the user.

    `reason` must not quote the invalid value, which may be a secret.
    """
    return PydanticCustomError(MISSPELT, "{reason}", {"reason": reason})


def parse_number(text: str) -> Fraction:
    """Parses a number without rounding it."""
    text = plain(text)
    if len(text) > LENGTH_MAX:
        raise ValueError("the number is too long")
    if _WITH_BASE.fullmatch(text):
        return Fraction(int(text, base=0))
    if _NUMBER.fullmatch(text):
        return Fraction(text.replace("_", ""))
    if _IN_GROUPS.fullmatch(text):
        raise misspelt("write the number without separators")
    if re.fullmatch(r"[0-9]+,[0-9]+", text):
        raise misspelt("use a decimal point, not a comma")
    raise ValueError("not a number")


def parse_whole(text: str) -> int:
    """Parses an integer."""
    if _IN_GROUPS.fullmatch(plain(text)):
        raise misspelt("write the number without separators")
    number = parse_number(text)
    if number.denominator != 1:
        raise ValueError("not an integer")
    return int(number)


def parse_time(text: str, unit: str) -> Fraction:
    """Parses a duration, and returns it as a number of `unit`.

    The text is a plain number, or has its own units, as in `1h30m`. If `unit` is "seconds", `1:30`
    is also accepted, and means 90 seconds.
    """
    text = plain(text)
    clock = _CLOCK.fullmatch(text)
    if unit == "seconds" and clock:
        hours, minutes, seconds = clock.groups(default="0")
        return int(hours) * 3600 + int(minutes) * 60 + Fraction(seconds.rstrip("."))
    # ISO 8601 durations start with P or PT.
    starts_like_duration = re.match("[0-9]|PT?[0-9]", text, re.IGNORECASE)
    ends_with_unit = text[-1:].isalpha() and not _WITH_BASE.fullmatch(text)
    if starts_like_duration and ends_with_unit:
        try:
            return parse_duration_ms(text) / UNITS_MS[unit]
        except MonthsOrYears:
            raise misspelt("write m for minutes, and days for months or years") from None
    return parse_number(text)


_SIZE_UNITS = {
    "": 1,
    "b": 1,
    "kb": 10**3,
    "mb": 10**6,
    "gb": 10**9,
    "tb": 10**12,
    "kib": 2**10,
    "mib": 2**20,
    "gib": 2**30,
    "tib": 2**40,
    # Kubernetes' spellings. K, M and G are not accepted: they are powers of 1000 in Kubernetes,
    # but powers of 1024 in other tools.
    "ki": 2**10,
    "mi": 2**20,
    "gi": 2**30,
    "ti": 2**40,
}
_BINARY = (("TiB", 2**40), ("GiB", 2**30), ("MiB", 2**20), ("KiB", 2**10))
# `\d` would also match non-ASCII digits. The length is limited because long numbers parse slowly.
_SIZE = re.compile(r"([0-9]{1,20}(?:\.[0-9]{1,18})?) *([A-Za-z]{0,3})")


def parse_size(text: str) -> int:
    """Parses a size such as `64KiB` or `1.5 GB`, and returns the number of bytes.

    Raises ValueError if the text is not a size, or not a whole number of bytes.
    """
    match = _SIZE.fullmatch(text.strip())
    if match is None or match[2].lower() not in _SIZE_UNITS:
        raise ValueError("not a size")
    number, unit = match.groups()
    # A Fraction is exact. With a float, rounding could change the size by a byte.
    size = Fraction(number) * _SIZE_UNITS[unit.lower()]
    if size.denominator != 1:
        raise ValueError("not a whole number of bytes")
    return int(size)


def format_size(size: int) -> str:
    """Formats a size with the largest binary unit that divides it. 1048576 becomes `1MiB`."""
    for unit, factor in _BINARY:
        if size >= factor and size % factor == 0:
            return f"{size // factor}{unit}"
    return str(size)
