"""Which acknowledgements a worker holds, and until when. The test plays the worker."""

import sys
import threading
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from celery.concurrency import prefork, solo
from celery.signals import worker_ready

from taskq import Client
from tests.waiting import until

NAMES = ("late", "late", "early", "late", "late", "late")


@pytest.fixture
def pool() -> type:
    return prefork.TaskPool


@pytest.fixture
def state(monkeypatch: pytest.MonkeyPatch, pool: type) -> Any:
    """Celery's state of a worker in which three tasks wait. Time ends no hold."""
    made = SimpleNamespace(requests={}, reserved_requests={1, 2, 3}, active_requests=set())
    monkeypatch.setitem(sys.modules, "celery.worker.state", made)
    tasks = {name: SimpleNamespace(acks_late=name == "late") for name in NAMES}
    monkeypatch.setattr("celery.current_app", SimpleNamespace(tasks=tasks))
    monkeypatch.setattr("taskq.contrib.celery.leases.HOLD_SECONDS", 3600)
    monkeypatch.setattr("taskq.contrib.celery.internals._has_pool_processes", threading.Event())
    worker_ready.send(sender=Mock(pool=Mock(spec=pool)))
    return made


@pytest.fixture
def messages(app: Any, connection: Any, state: Any) -> list[Any]:
    for name in NAMES:
        app.send_task(name)
    return [connection.default_channel.basic_get("celery") for _ in NAMES]


@pytest.fixture
def completed(client: Client, prefix: str) -> Callable[[], int]:
    return lambda: len(list(client.tasks(queue=f"{prefix}.celery", state="completed")))


def test_late_ones_wait_for_as_many_as_wait_in_the_worker_and_early_ones_do_not(
    messages: list[Any], state: Any, completed: Callable[[], int]
) -> None:
    for message in messages[:3]:
        message.ack()
    assert until(completed) == 1
    messages[3].ack()
    until(lambda: completed() == 4)
    state.reserved_requests.clear()
    messages[4].ack()
    until(lambda: completed() == 5)


@pytest.mark.parametrize("pool", [solo.TaskPool])
def test_none_is_held_where_the_next_task_could_block_it(
    messages: list[Any], completed: Callable[[], int]
) -> None:
    messages[0].ack()
    assert until(completed) == 1


def test_they_are_sent_after_a_while(
    messages: list[Any], completed: Callable[[], int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("taskq.contrib.celery.leases.HOLD_SECONDS", 0.001)
    for count, message in enumerate(messages, 1):
        message.ack()
        until(lambda count=count: completed() == count)


def test_they_are_sent_before_the_other_tasks_are_given_back(
    messages: list[Any], connection: Any, completed: Callable[[], int]
) -> None:
    messages[0].ack()
    connection.close()
    assert completed() == 1
