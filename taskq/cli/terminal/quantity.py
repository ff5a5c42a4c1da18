"""Formats sizes, counts, dates and lists for display."""

from collections.abc import Iterable
from datetime import UTC, datetime
from functools import lru_cache

from taskq.text.duration import duration_text


def size_text(size: int) -> str:
    """Formats a number of bytes, for example as "512 B" or "1.5 KiB"."""
    if size < 1024:
        return f"{size} B"
    scaled = float(size)
    for unit in ("KiB", "MiB", "GiB", "TiB"):
        scaled /= 1024
        if scaled < 1024 or unit == "TiB":
            return f"{scaled:.1f} {unit}"
    raise AssertionError("unreachable")


@lru_cache
def count_text(count: int) -> str:
    """Formats a number with thousands separators."""
    return f"{count:,}"


def counted(count: int, noun: str) -> str:
    """Formats a count with its noun, for example as "1 task" or "2,000 tasks"."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def date_text(moment: datetime | None, now: datetime | None = None) -> str:
    """Formats a time in the local zone, followed by its distance from now. Returns "" for None."""
    if moment is None:
        return ""
    local = moment_text(moment)
    secs = ((now or datetime.now(UTC)) - moment).total_seconds()
    if abs(secs) < 1:
        return f"{local} (now)"
    distance = duration_text(float(round(abs(secs))))
    return f"{local} ({distance} ago)" if secs > 0 else f"{local} (in {distance})"


def moment_text(moment: datetime | None) -> str:
    """Formats a time in the local zone, with whole seconds. Returns "" for None."""
    return "" if moment is None else moment.astimezone().strftime("%Y-%m-%d %H:%M:%S %Z")


def age_text(moment: datetime | None, now: datetime | None = None) -> str:
    """Formats the time since `moment`, rounded to whole seconds. Returns "" for None."""
    if moment is None:
        return ""
    secs = ((now or datetime.now(UTC)) - moment).total_seconds()
    return duration_text(float(max(0, round(secs))))


def list_text(words: Iterable[str]) -> str:
    """Joins one or more words in the style "a, b and c"."""
    *first, last = words
    return f"{', '.join(first)} and {last}" if first else last
