"""Provides a pair of state machines whose counts are checked at each entry."""

import pytest

from tests.unit.machine.output.writers import Writers
from tests.unit.machine.whole import check_whole


@pytest.fixture
def cluster():
    twins = Writers()
    yield twins
    check_whole(twins.view)
