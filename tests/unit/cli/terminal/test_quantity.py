"""Durations, sizes and dates as text."""

from datetime import UTC, datetime, timedelta

import pytest

from taskq.cli.terminal.quantity import counted, date_text, list_text, size_text
from taskq.text.duration import duration_text


@pytest.mark.parametrize(
    ("secs", "text"),
    [
        (0, "0 s"),
        (0.0123, "0.0123 s"),
        (59.94, "59.9 s"),
        (60, "1 min"),
        (125.4, "2 min 5 s"),
        (3600, "1 h"),
        (3605, "1 h"),
        (90061, "1 d 1 h"),
    ],
)
def test_durations_as_people_read_them(secs: float, text: str) -> None:
    assert duration_text(secs) == text


@pytest.mark.parametrize(
    ("size", "text"),
    [(0, "0 B"), (1023, "1023 B"), (1536, "1.5 KiB"), (2**40, "1.0 TiB"), (2**50, "1024.0 TiB")],
)
def test_sizes(size: int, text: str) -> None:
    assert size_text(size) == text


def test_dates_say_how_long_ago() -> None:
    now = datetime(2026, 11, 21, 12, 0, tzinfo=UTC)
    assert date_text(None) == ""
    assert date_text(now, now).endswith("(now)")
    assert date_text(now - timedelta(minutes=2), now).endswith("(2 min ago)")
    assert date_text(now + timedelta(hours=3), now).endswith("(in 3 h)")


def test_counts_and_lists() -> None:
    assert (counted(1, "task"), counted(2000, "task")) == ("1 task", "2,000 tasks")
    assert (list_text(["a"]), list_text("abc")) == ("a", "a, b and c")
