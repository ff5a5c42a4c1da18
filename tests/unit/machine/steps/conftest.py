"""Provides the fixture `runs`, for testing workflow commands on the state machine."""

import pytest

from tests.unit.machine.steps.runs import Runs


@pytest.fixture
def runs():
    return Runs()
