"""Fixtures for workflows on the in-memory broker.

A test that uses the fixture `work` runs twice, the second time with replays.
"""

from collections.abc import Callable, Iterator
from functools import partial

import pytest

import taskq
from taskq.testing import Broker
from tests.integration.workflows.scene import Scene

Work = Callable[[], int]


@pytest.fixture
def broker() -> Iterator[Broker]:
    """Repeats the fixture of the parent folder, whose `conftest.py` `.ci/pythons` does not load."""
    with Broker() as test_broker:
        yield test_broker
        test_broker.check()


@pytest.fixture
def app(broker: Broker) -> Iterator[taskq.App]:
    """Provides an app that is connected to the test broker."""
    with taskq.App(broker.url) as test_app:
        yield test_app


@pytest.fixture(params=[False, True], ids=["once", "replayed"])
def work(request: pytest.FixtureRequest, broker: Broker, app: taskq.App) -> Work:
    """Provides a function that runs the app's ready tasks, and returns the number of runs."""
    return partial(broker.run, app, replay=request.param)


@pytest.fixture
def scene(app: taskq.App, broker: Broker) -> Scene:
    return Scene(app, broker)


def error_of(handle: taskq.Handle) -> str:
    """Returns the error message of a dead task."""
    with pytest.raises(taskq.TaskFailed) as raised:
        handle.result(timeout=0)
    return raised.value.message


def state_of(handle: taskq.Handle) -> str:
    """Returns the name of a task's state, such as "COMPLETED"."""
    return handle.status().state.name


def deploy(app: taskq.App, name: str, **options: object) -> Callable[..., taskq.Task]:
    """Returns a decorator that replaces the code of the workflow with this name."""
    del app._tasks[name]
    return app.workflow(name=name, **options)
