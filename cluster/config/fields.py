"""The kinds of value that a key can hold: type, range, unit and what to tell people about it.

Each function makes the pydantic field of one key. The words in `allowed` are what a mistake
quotes, so they are built from the same numbers that are enforced.
"""

from __future__ import annotations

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

# A word or a letter behind a number.
_HAS_UNIT = re.compile(r"(?!0x).*[0-9]\s*[a-z]+", re.IGNORECASE)


def _not_a_flag(value: Any) -> Any:
    # Python counts True as 1, so that `port: yes` would be port 1.
    if isinstance(value, bool):
        raise ValueError("not a number")
    return value


def _as_whole(value: Any) -> Any:
    return parse_whole(value) if isinstance(value, str) else _not_a_flag(value)


def _as_size(value: Any) -> Any:
    if not isinstance(value, str) or not _HAS_UNIT.fullmatch(text := plain(value)):
        return _as_whole(value)
    if "," in text:
        raise misspelt("use a decimal point, not a comma")
    if text[-1] in "kKmMgGtT":
        raise misspelt(
            "the unit must be KB, MB, GB, TB (powers of 1000) or KiB, MiB, GiB, TiB (powers of"
            " 1024)"
        )
    return parse_size(text)


def plain_text(value: Any) -> Any:
    """A text without the quotes and spaces that came along with it; anything else as it is."""
    return plain(value) if isinstance(value, str) else value


def lower_text(value: Any) -> Any:
    """The same for words of which case tells nothing."""
    return plain(value).lower() if isinstance(value, str) else value


Whole = Annotated[int, BeforeValidator(_as_whole)]
Number = Annotated[float, BeforeValidator(_not_a_flag)]
Size = Annotated[int, BeforeValidator(_as_size)]
Flag = Annotated[bool, BeforeValidator(plain_text)]


def with_own_unit(value: Any, field: FieldInfo) -> Any:
    """A length of time that was written with a unit, such as `30s`, as a number of the key's."""
    own = unit(field)
    if own not in UNITS_MS or not isinstance(value, str):
        return value
    time = parse_time(value, own)
    try:
        return int(time) if time.denominator == 1 else float(time)
    except OverflowError:
        raise ValueError("the duration is too long") from None


def port(default: int, about: str) -> Any:
    """A TCP port; 0 lets the system pick a free one."""
    allowed = f"a port from 1 to {PORT_MAX}, or 0 for any free port"
    return _field(default, about, allowed, ge=0, le=PORT_MAX)


def count(default: int | None, about: str, least: int, most: int, unit: str = "") -> Any:
    """A whole number in a range."""
    allowed = f"an integer from {least} to {most}" + (f" ({unit})" if unit else "")
    return _field(default, about, allowed, unit, ge=least, le=most)


def size(default: int, about: str, least: int, most: int) -> Any:
    """A number of bytes, as a number or with a unit."""
    reach = f"from {format_size(least)} to {format_size(most)}"
    return _field(default, about, f"a size {reach}, such as 1048576 or 1MiB", "bytes", least, most)


def span(default: float, about: str, least: float, most: float, unit: str) -> Any:
    """A length of time; fractions are allowed."""
    allowed = f"a number from {least:g} to {most:.10g} ({unit})"
    return _field(float(default), about, allowed, unit, ge=least, le=most)


def flag(default: bool, about: str) -> Any:
    """A switch."""
    return _field(default, about, "true or false")


def text(default: Any, about: str, allowed: str) -> Any:
    """Text, a list, or a choice; `allowed` says which. An empty text is never allowed."""
    return _field(default, about, allowed)


def _field(
    default: Any,
    about: str,
    allowed: str,
    unit: str = "",
    ge: float | None = None,
    le: float | None = None,
) -> Any:
    extra: dict[str, Any] = {"allowed": allowed, "unit": unit}
    return Field(default, description=about, json_schema_extra=extra, ge=ge, le=le)


def allowed(field: FieldInfo) -> str:
    """What a key made here may hold, in words."""
    return _extra(field, "allowed")


def unit(field: FieldInfo) -> str:
    """The unit of a key made here, or nothing."""
    return _extra(field, "unit")


def _extra(field: FieldInfo, name: str) -> str:
    extra = field.json_schema_extra
    return str(extra[name]) if isinstance(extra, dict) else ""
