"""Fixtures for apps with encryption keys, on the in-memory broker."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

import taskq
from taskq.testing import Broker

OLD = taskq.Encrypted.create_key()
NEW = taskq.Encrypted.create_key()
OLD_ID, NEW_ID = taskq.Encrypted([OLD, NEW]).key_ids
SECRET = "hush-4711"

MakeApp = Callable[..., taskq.App]


@pytest.fixture
def make_app(broker: Broker) -> Iterator[MakeApp]:
    """Provides a function that creates an app, which encrypts only if it is given keys."""
    apps: list[taskq.App] = []

    def make(*keys: str, **options: Any) -> taskq.App:
        codec = taskq.Encrypted(keys, **options) if keys else "json"
        apps.append(taskq.App(broker.url, codec=codec, name="shop"))
        return apps[-1]

    yield make
    for app in apps:
        app.close()
