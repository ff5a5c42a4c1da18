"""Shared code for the tests that show how taskq avoids common pitfalls of workflow systems."""

from collections.abc import Callable

import pytest

import taskq
from taskq.testing import Broker
from tests.integration.workflows.conftest import Work

go = taskq.Signal("go")
# Longer than a lease, and than any backoff in these tests.
LATER = 600


@pytest.fixture
def keep_working(broker: Broker, work: Work) -> Callable[[], None]:
    """Provides a function that runs tasks for two hours, through retries and lost leases."""

    def keep_working() -> None:
        for _ in range(12):
            work()
            broker.advance(LATER)

    return keep_working


@pytest.fixture
def echo(app: taskq.App) -> taskq.Task:
    """Provides a task that returns its argument, or dies if the argument is "fail"."""

    @app.task(name="echo", max_retries=0)
    def echo(value):
        if value == "fail":
            raise OSError("it is broken")
        return value

    return echo


def names_of_steps(app: taskq.App, handle: taskq.Handle) -> list[str]:
    return [step.name for step in app.client.steps.read(handle.id).steps]


def child_of(app: taskq.App, handle: taskq.Handle, name: str) -> taskq.Handle:
    """Returns the handle of the child that a workflow's step has started."""
    steps = app.client.steps.read(handle.id).steps
    return app.handle(next(step.child_id for step in steps if step.name == name))
