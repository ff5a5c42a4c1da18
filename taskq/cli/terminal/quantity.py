"""Durations, sizes, dates and counts as text for people."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime
from functools import lru_cache

from taskq.text.duration import duration_text


def size_text(size: int) -> str:
    """ "512 B", "1.5 KiB", "2.0 GiB"."""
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
    """With thousands separated."""
    return f"{count:,}"


def counted(count: int, noun: str) -> str:
    """ "1 task", "2,000 tasks"."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def date_text(moment: datetime | None, now: datetime | None = None) -> str:
    """Local time to the second, and how long ago that was; empty for None."""
    if moment is None:
        return ""
    local = moment_text(moment)
    secs = ((now or datetime.now(UTC)) - moment).total_seconds()
    if abs(secs) < 1:
        return f"{local} (now)"
    away = duration_text(float(round(abs(secs))))
    return f"{local} ({away} ago)" if secs > 0 else f"{local} (in {away})"


def moment_text(moment: datetime | None) -> str:
    """Local time to the second, with its zone; empty for None."""
    return "" if moment is None else moment.astimezone().strftime("%Y-%m-%d %H:%M:%S %Z")


def age_text(moment: datetime | None, now: datetime | None = None) -> str:
    """How long ago a moment was, in whole seconds; empty for None."""
    if moment is None:
        return ""
    secs = ((now or datetime.now(UTC)) - moment).total_seconds()
    return duration_text(float(max(0, round(secs))))


def list_text(words: Iterable[str]) -> str:
    """ "a", "a and b", "a, b and c"."""
    *first, last = words
    return f"{', '.join(first)} and {last}" if first else last
