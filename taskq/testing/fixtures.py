"""Provides pytest fixtures for the in-memory broker. Enable them in `conftest.py`:

    pytest_plugins = ["taskq.testing.fixtures"]

The plugin deliberately has no entry point. With one, pytest would import taskq even for tests that
do not use it. That import would also happen before coverage measurement starts.
"""

import os
from collections.abc import Iterator

from taskq.testing.broker import Broker

try:
    import pytest
except ImportError as error:
    raise ImportError("taskq.testing.fixtures needs pytest: pip install pytest") from error


@pytest.fixture
def taskq_broker() -> Iterator[Broker]:
    """Provides a new in-memory broker, and closes it at the end of the test."""
    with Broker() as broker:
        yield broker


@pytest.fixture
def taskq_url(taskq_broker: Broker, monkeypatch: pytest.MonkeyPatch) -> str:
    """Returns the URL of `taskq_broker`, for code that creates its own client.

    During the test, the URL is also set in `TASKQ_URL`, and it overrides the URL of every app.
    """
    for name in ("TASKQ_URL", "TASKQ_APP_URL"):
        # An eager broker has set the variables already, and restores them itself.
        if os.environ.get(name) != taskq_broker.url:
            monkeypatch.setenv(name, taskq_broker.url)
    return taskq_broker.url
