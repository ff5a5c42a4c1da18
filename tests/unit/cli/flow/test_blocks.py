from datetime import UTC, datetime, timedelta

import click
import pytest

from taskq.cli.flow.blocks import end_of

NOW = datetime(2027, 1, 31, 12, tzinfo=UTC)


def test_the_end_of_a_block_as_people_write_it():
    for text, hours in {"14:00z": 2, "9:00+01:00": 20, "2H": 2, "2027-02-01 12:00Z": 24}.items():
        assert end_of(text, NOW) == NOW + timedelta(hours=hours)
    assert end_of("14:00", NOW).astimezone().hour == 14


def test_a_number_alone_could_be_a_time_or_seconds():
    for text in ("14", "25:00", "soon", "99999999999d"):
        with pytest.raises(click.BadParameter):
            end_of(text, NOW)
