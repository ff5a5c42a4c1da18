"""Provides the types and the pydantic fields with which settings are declared.

A declaration looks like this:

    max_connections: Whole = count(1000, "Maximum number of connections.", least=1, most=100_000)

The type (`Whole`) parses the text that the user wrote. The field function (`count`) takes the
default, the help text and the valid range. It also builds the description of the range that error
messages quote, so the description always matches the enforced limits.
"""

import re
from typing import Annotated, Any

from pydantic import BeforeValidator, Field
from pydantic.fields import FieldInfo

from cluster.config.numbers import (
    UNITS_MS,
    format_size,
    misspelt,
    parse_size,
    parse_time,
    parse_whole,
)
from cluster.config.places import PORT_MAX
from taskq.text.spelling import plain

# Matches a number that is followed by letters, such as "64KiB", unless it is hexadecimal.
_HAS_UNIT = re.compile(r"(?!0x).*[0-9]\s*[a-z]+", re.IGNORECASE)


def _reject_boolean(value: object) -> object:
    # Python counts True as 1, so without this check True would be accepted as the number 1.
    if isinstance(value, bool):
        raise ValueError("not a number")
    return value


def _as_whole(value: object) -> object:
    return parse_whole(value) if isinstance(value, str) else _reject_boolean(value)


def _as_size(value: object) -> object:
    if not isinstance(value, str):
        return _as_whole(value)
    text = plain(value)
    if not _HAS_UNIT.fullmatch(text):
        return _as_whole(value)
    if "," in text:
        raise misspelt("use a decimal point, not a comma")
    if text[-1] in "kKmMgGtT":
        raise misspelt(
            "the unit must be KB, MB, GB, TB (powers of 1000) or KiB, MiB, GiB, TiB (powers of"
            " 1024)"
        )
    return parse_size(text)


def plain_text(value: object) -> object:
    """Strips surrounding quotes and spaces from a string. Other values are returned unchanged."""
    return plain(value) if isinstance(value, str) else value


def lower_text(value: object) -> object:
    """Works like `plain_text`, and also converts a string to lower case."""
    return plain(value).lower() if isinstance(value, str) else value


Whole = Annotated[int, BeforeValidator(_as_whole)]
Number = Annotated[float, BeforeValidator(_reject_boolean)]
Size = Annotated[int, BeforeValidator(_as_size)]
Flag = Annotated[bool, BeforeValidator(plain_text)]


def with_own_unit(value: object, field: FieldInfo) -> object:
    """Converts a duration such as "30s" into a number in the unit of `field`.

    The value is returned unchanged if it is not a string, or if the field is not a duration.
    """
    field_unit = unit(field)
    if field_unit not in UNITS_MS or not isinstance(value, str):
        return value
    duration = parse_time(value, field_unit)
    try:
        return int(duration) if duration.denominator == 1 else float(duration)
    except OverflowError:
        raise ValueError("the duration is too long") from None


def port(default: int, about: str) -> Any:
    """Declares a TCP port. Port 0 lets the system pick a free port."""
    allowed = f"a port from 1 to {PORT_MAX}, or 0 for any free port"
    return _field(default, about, allowed, ge=0, le=PORT_MAX)


def count(default: int | None, about: str, least: int, most: int, unit: str = "") -> Any:
    """Declares an integer from `least` to `most`."""
    allowed = f"an integer from {least} to {most}"
    if unit:
        allowed += f" ({unit})"
    return _field(default, about, allowed, unit, ge=least, le=most)


def size(default: int | None, about: str, least: int, most: int) -> Any:
    """Declares a size in bytes, which users may write with a unit."""
    bounds = f"from {format_size(least)} to {format_size(most)}"
    return _field(default, about, f"a size {bounds}, such as 1048576 or 1MiB", "bytes", least, most)


def span(default: float, about: str, least: float, most: float, unit: str) -> Any:
    """Declares a duration in `unit`. Fractions are allowed."""
    allowed = f"a number from {least:g} to {most:.10g} ({unit})"
    return _field(float(default), about, allowed, unit, ge=least, le=most)


def flag(default: bool, about: str) -> Any:
    """Declares a boolean."""
    return _field(default, about, "true or false")


def text(default: object, about: str, allowed: str) -> Any:
    """Declares a string, a list or a choice. `allowed` describes the valid values."""
    return _field(default, about, allowed)


def _field(
    default: object,
    about: str,
    allowed: str,
    unit: str = "",
    ge: float | None = None,
    le: float | None = None,
) -> Any:
    extra: dict[str, Any] = {"allowed": allowed, "unit": unit}
    return Field(default, description=about, json_schema_extra=extra, ge=ge, le=le)


def allowed(field: FieldInfo) -> str:
    """Returns the description of the field's valid values."""
    return _extra(field, "allowed")


def unit(field: FieldInfo) -> str:
    """Returns the field's unit, or an empty string if it has none."""
    return _extra(field, "unit")


def _extra(field: FieldInfo, name: str) -> str:
    extra = field.json_schema_extra
    return str(extra[name]) if isinstance(extra, dict) else ""
