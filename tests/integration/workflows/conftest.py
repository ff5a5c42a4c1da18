"""Fixtures for workflows on the in-memory broker.

A test that uses the fixture `work` runs twice, the second time with replays.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

import pytest

import taskq
from taskq.testing import Broker
from tests.integration.workflows.scene import Scene

Work = Callable[[], int]


@pytest.fixture
def broker() -> Iterator[Broker]:
    """As in the folder above, whose fixtures `.ci/pythons` does not load."""
    with Broker() as made:
        yield made
        made.check()


@pytest.fixture
def app(broker: Broker) -> Iterator[taskq.App]:
    with taskq.App(broker.url) as made:
        yield made


@pytest.fixture(params=[False, True], ids=["once", "replayed"])
def work(request: pytest.FixtureRequest, broker: Broker, app: taskq.App) -> Work:
    return partial(broker.run, app, replay=request.param)


@pytest.fixture
def scene(app: taskq.App, broker: Broker) -> Scene:
    return Scene(app, broker)


def error_of(handle: taskq.Handle) -> str:
    """The error text of a dead task."""
    with pytest.raises(taskq.TaskFailed) as raised:
        handle.result(timeout=0)
    return raised.value.message


def state_of(handle: taskq.Handle) -> str:
    return handle.status().state.name


def deploy(app: taskq.App, name: str, **options: object) -> Callable[..., taskq.Task]:
    """Puts new code under the name of a workflow."""
    del app._tasks[name]
    return app.workflow(name=name, **options)
