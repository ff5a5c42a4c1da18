import pytest

from tests.unit.machine.steps.runs import Runs


@pytest.fixture
def runs():
    return Runs()
