import pytest

from tests.unit.machine.flow.twins import Twins


@pytest.fixture
def twins():
    return Twins()
