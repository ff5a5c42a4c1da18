import pytest

from taskq.machine.store.pages import rows
from tests.unit.machine.pages.backlog import Backlog


@pytest.fixture
def backlog(monkeypatch):
    """A cluster in which every plain task gets a row."""
    monkeypatch.setattr(rows, "CLUSTER_READY_MIN", 0)
    monkeypatch.setattr(rows, "PAGED_QUEUE_COUNT_MAX", 1 << 30)
    return Backlog()
