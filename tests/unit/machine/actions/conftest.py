"""Provides the fixture `desk`, for testing operators' actions on the state machine."""

import pytest

from tests.unit.machine.actions.desk import Desk


@pytest.fixture
def desk():
    return Desk()
