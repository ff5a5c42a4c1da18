import pytest

from taskq.text.rate import parse_rate, rate_text


def test_rates_as_people_write_them():
    for text, rate in {
        "500/m": (500, 60_000),
        " 10 Per Second ": (10, 1_000),
        "3 / 10s": (3, 10_000),
        "7": (7, 1_000),
        "0.5/s": (1, 2_000),
        "1.5/s": (1, 667),
        "100/1h30m": (100, 5_400_000),
    }.items():
        assert parse_rate(text) == rate == parse_rate(rate_text(*rate))


def test_what_is_no_rate_names_the_setting():
    for text in ("", "0/s", "-1/s", "5/", "5/0s", "5/month", "1,000/m", "True", "nan", "1/9999d"):
        with pytest.raises(ValueError, match=r"^rate: "):
            parse_rate(text)
