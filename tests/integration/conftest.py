"""What all integration tests share."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Iterator

import pytest

from chaos.live import node
from chaos.ports import free_port
from taskq.app.apps import APPS
from taskq.testing import Broker
from tests.integration import warm
from tests.integration.steady_clock import SteadyClock

# Nodes start from a process that has imported them already.
node.start = warm.Popen


@pytest.fixture(autouse=True)
def _forget_encrypted_apps() -> Iterator[None]:
    """Until they are collected, a signal of a later test could not tell which app to use."""
    yield
    for app in [one for one in list(APPS) if one.encryption is not None]:
        del APPS[app]


@pytest.fixture
def broker() -> Iterator[Broker]:
    """A broker in memory, which must not have lost a task at the end."""
    with Broker() as made:
        yield made
        made.check()


@pytest.fixture
async def _steady_loop() -> None:
    SteadyClock(asyncio.get_running_loop())


@pytest.fixture
def steady_clock(request: pytest.FixtureRequest) -> None:
    """If the test is a coroutine, its loop gets a `SteadyClock`."""
    if inspect.iscoroutinefunction(request.function):
        request.getfixturevalue("_steady_loop")


@pytest.fixture
def unused_tcp_port() -> int:
    """Replaces that of pytest-asyncio, whose port an outgoing connection can take."""
    return free_port()
