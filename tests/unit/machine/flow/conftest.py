"""Provides the fixture `twins`, a pair of state machines that must agree."""

import pytest

from tests.unit.machine.flow.twins import Twins


@pytest.fixture
def twins():
    return Twins()
