"""Fixtures that all integration tests share."""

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

# Fork nodes from a process that has already imported their code, which is much faster.
node.start = warm.Popen


@pytest.fixture(autouse=True)
def _forget_encrypted_apps() -> Iterator[None]:
    """Unregisters encrypted apps after each test.

    Otherwise, they remain until garbage collection, and a later test's signal could not determine
    which app to use.
    """
    yield
    for app in list(APPS):
        if app.encryption is not None:
            del APPS[app]


@pytest.fixture
def broker() -> Iterator[Broker]:
    """Provides an in-memory broker, and checks after the test that it has lost no task."""
    with Broker() as test_broker:
        yield test_broker
        test_broker.check()


@pytest.fixture
async def _steady_loop() -> None:
    SteadyClock(asyncio.get_running_loop())


@pytest.fixture
def steady_clock(request: pytest.FixtureRequest) -> None:
    """Gives the event loop of an async test a clock that ignores stalls of the machine."""
    if inspect.iscoroutinefunction(request.function):
        request.getfixturevalue("_steady_loop")


@pytest.fixture
def unused_tcp_port() -> int:
    """Overrides pytest-asyncio's fixture, whose port could be taken by an outgoing connection."""
    return free_port()
