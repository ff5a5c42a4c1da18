import pytest

from tests.unit.machine.actions.desk import Desk


@pytest.fixture
def desk():
    return Desk()
