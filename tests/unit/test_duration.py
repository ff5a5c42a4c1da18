"""Durations as people write them."""

import pytest

from taskq.text.duration import parse_duration


@pytest.mark.parametrize(
    ("text", "secs"),
    [
        ("5", 5.0),
        ("0.5", 0.5),
        ("5s", 5.0),
        ("500ms", 0.5),
        ("1h30m", 5400.0),
        ("1 h 30 m", 5400.0),
        (" 2d ", 172800.0),
        ("1.5m", 90.0),
        ("90 Seconds", 90.0),
        ("1 hour 5 min", 3900.0),
        ("0.1s", 0.1),
    ],
)
def test_durations_as_people_write_them(text: str, secs: float) -> None:
    assert parse_duration(text) == secs


@pytest.mark.parametrize("text", ["", "s", "5x", "-5s", "5s!", "1e3", "5 5", "h1", "1h30", "٣s"])
def test_what_is_no_duration(text: str) -> None:
    with pytest.raises(ValueError, match="not a duration"):
        parse_duration(text)
