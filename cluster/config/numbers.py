"""Numbers, times and sizes (`64KiB`, `1.5 GiB`) as people and templates write them.

0100 is a hundred, not YAML's octal 64; Helm writes 1e+06 for a million; 1.000 is a thousand to some
and one to others, and so is refused. Such an error is `misspelt`, and a mistake quotes its reason.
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
    # As in Kubernetes. Its K, M and G are of 1000, and of 1024 to others: they stay out.
    "ki": 2**10,
    "mi": 2**20,
    "gi": 2**30,
    "ti": 2**40,
}
_BINARY = (("TiB", 2**40), ("GiB", 2**30), ("MiB", 2**20), ("KiB", 2**10))
# ASCII only, and short: `\d` would take digits of every script, and a long number takes time.
_SIZE = re.compile(r"([0-9]{1,20}(?:\.[0-9]{1,18})?) *([A-Za-z]{0,3})")


def parse_size(text: str) -> int:
    """Bytes in `text`: a number and B, KB, MB, GB, TB (powers of 1000) or KiB ... (of 1024).

    Raises ValueError for anything else, and for a fraction of a byte.
    """
    found = _SIZE.fullmatch(text.strip())
    if found is None or found[2].lower() not in _SIZE_UNITS:
        raise ValueError("not a size")
    # Exact: a float would turn 0.1 GiB into a byte more or less.
    size = Fraction(found[1]) * _SIZE_UNITS[found[2].lower()]
    if size.denominator != 1:
        raise ValueError("not a whole number of bytes")
    return int(size)


def format_size(size: int) -> str:
    """The shortest exact text for a number of bytes: 1048576 is `1MiB`, 1000 is `1000`."""
    for unit, factor in _BINARY:
        if size >= factor and size % factor == 0:
            return f"{size // factor}{unit}"
    return str(size)
