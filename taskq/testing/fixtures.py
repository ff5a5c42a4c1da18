"""Fixtures for pytest. In `conftest.py`:

    pytest_plugins = ["taskq.testing.fixtures"]

There is no entry point for pytest. With one, pytest would import taskq in every run of every
project that has it installed, whether it is used or not, and before coverage is measured.
"""

from __future__ import annotations

from collections.abc import Iterator

from taskq.testing.broker import Broker

try:
    import pytest
except ImportError as error:
    raise ImportError("taskq.testing.fixtures needs pytest: pip install pytest") from error


@pytest.fixture
def taskq_broker() -> Iterator[Broker]:
    """A new broker in memory, closed at the end of the test."""
    with Broker() as broker:
        yield broker


@pytest.fixture
def taskq_url(taskq_broker: Broker, monkeypatch: pytest.MonkeyPatch) -> str:
    """The url of `taskq_broker`, for code that makes its own client. During the test it is also in
    `TASKQ_URL`, and apps use it in place of the url in their code."""
    monkeypatch.setenv("TASKQ_URL", taskq_broker.url)
    monkeypatch.setenv("TASKQ_APP_URL", taskq_broker.url)
    return taskq_broker.url
