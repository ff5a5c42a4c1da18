"""Fixtures for two programs on the in-memory broker: one defines functions, and one names them."""

from collections.abc import Iterator
from typing import Any

import pytest

import taskq
from taskq.client.network.channel import Channel
from taskq.testing import Broker


@pytest.fixture
def billing(broker: Broker) -> Iterator[taskq.App]:
    """Provides the app that defines the functions. Its first `broker.run` publishes them."""
    with taskq.App(broker.url, queue="billing") as app:
        yield app


@pytest.fixture
def shop(broker: Broker) -> Iterator[taskq.App]:
    """Provides an app that submits to the queue of `billing`, but lacks its functions."""
    with taskq.App(broker.url, queue="billing") as app:
        yield app


@pytest.fixture
def charges() -> list[int]:
    """Provides the orders for which `charge` has run."""
    return []


@pytest.fixture
def charge(broker: Broker, billing: taskq.App, charges: list[int]) -> taskq.Task[..., Any]:
    """Provides a published function with safeguards, which fails for negative orders."""

    @billing.task(name="charge", max_retries=0, unique=["order"], unique_for=60, hide_args=True)
    def charge(order: int, card: str = "0815") -> int:
        charges.append(order)
        if order < 0:
            raise TimeoutError("the bank's answer is lost")
        return order

    broker.run(billing)
    return charge


@pytest.fixture
def requests(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """Provides the requests that this process sends. One may appear twice, once for each path."""
    sent: list[Any] = []
    monkeypatch.setattr(Channel, "guard", sent.append)
    return sent
