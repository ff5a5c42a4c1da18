"""Recipes that the FAQ and the reference describe in words, and that no guide demonstrates."""

import functools
import threading
import uuid
from collections.abc import Iterator
from datetime import timedelta

import pytest

import taskq
from taskq.testing import Broker

number = taskq.Signal("number", int)


@pytest.fixture
def broker() -> Iterator[Broker]:
    with Broker() as broker:
        yield broker


@pytest.fixture
def app(broker: Broker) -> Iterator[taskq.App]:
    with taskq.App(broker.url) as app:

        @app.task(name="increment")
        def increment(value):
            return value + 1

        @app.workflow(name="receive")
        def receive():
            return number.wait()

        yield app


def test_a_bound_method_is_a_task_with_shared_default_options(broker, app):
    class Mailer:
        def send(self, address):
            return address

    task = functools.partial(app.task, max_retries=10)
    handle = task(Mailer().send).submit("ann")
    broker.run(app)
    assert handle.result(timeout=0) == "ann"
    assert handle.status().max_retries == 10


def test_a_chain_of_remote_tasks_shows_its_intermediate_results(broker, app):
    with taskq.App(broker.url) as other_app:
        increment = other_app.by_name("increment")
        handle = taskq.chain(increment.spec(1), increment.options(delay=60)).submit()
        broker.run(app)
        first, second = (step for step in app.client.steps.read(handle.id).steps if step.child_id)
        assert app.handle(first.child_id).result(timeout=0) == 2
        assert not second.outcome
        broker.advance(60)
        broker.run(app)
        assert handle.result(timeout=0) == 3


def test_a_signal_cancels_a_child(broker, app):
    @app.workflow
    def parent():
        child = app.by_name("receive").submit()
        number.wait(child)
        child.cancel()
        try:
            return child.result()
        except taskq.TaskCancelled:
            return "cancelled"

    handle = parent.submit()
    broker.run(app, replay=True)
    number.send(handle, 1)
    broker.run(app, replay=True)
    assert handle.result(timeout=0) == "cancelled"


def test_a_step_polls_an_independent_workflow_without_using_retries(broker, app):
    other = app.submit("receive")

    def check():
        if not app.handle(other.id).status().finished:
            raise taskq.Retry(after=60)

    @app.workflow(max_retries=0)
    def follower():
        taskq.step("check", check)
        return "followed"

    handle = follower.submit()
    broker.run(app)
    number.send(other, 1)
    broker.run(app)
    assert not handle.status().finished
    broker.advance(60)
    broker.run(app)
    assert handle.result(timeout=0) == "followed"


def test_a_failed_step_is_repeated_with_corrected_input(broker, app):
    def divide(unserializable_client, divisor):
        return 6 // divisor

    @app.workflow(max_retries=0)
    def corrected(divisor):
        while True:
            try:
                return taskq.step("divide", divide, threading.Lock(), divisor)
            except taskq.StepFailed:
                divisor = number.wait()

    handle = corrected.submit(0)
    broker.run(app, replay=True)
    number.send(handle, 2)
    broker.run(app, replay=True)
    assert handle.result(timeout=0) == 3


def test_a_step_signals_its_workflow_which_checks_without_blocking(broker, app):
    def report():
        number.send(taskq.current_task().id, 7)

    @app.workflow
    def listener():
        with pytest.raises(TimeoutError):
            number.wait(timeout=0)
        taskq.step("report", report)
        return number.wait(timeout=0)

    handle = listener.submit()
    broker.run(app)
    assert handle.result(timeout=0) == 7


def test_signals_to_ended_and_unknown_workflows_are_refused(broker, app):
    handle = app.submit("receive")
    number.send(handle, 1)
    broker.run(app)
    with pytest.raises(taskq.RequestRefused, match="WRONG_STATE"):
        number.send(handle, 2)
    with pytest.raises(taskq.NotFound):
        number.send(app.handle(uuid.uuid4()), 2)


def test_an_interval_is_first_due_after_it_has_passed(broker, app):
    app.schedules.put("fortnightly", app.by_name("increment").s(1), every="2w")
    assert app.schedules["fortnightly"].next(1) == [broker.now + timedelta(weeks=2)]


def test_the_first_failure_cancels_the_other_children(broker, app):
    @app.task
    def fail():
        raise taskq.NoRetry("failed")

    @app.workflow
    def parent():
        remaining = [app.submit("increment", 1), app.submit("receive"), fail.submit()]
        try:
            while remaining:
                ended = taskq.first("next", *remaining)
                remaining.remove(ended)
                ended.result()
        except taskq.TaskFailed:
            for child in remaining:
                child.cancel()

    handle = parent.submit()
    broker.run(app, replay=True)
    handle.result(timeout=0)
    assert [task.name for task in app.client.search(state="cancelled")] == ["receive"]


def test_arguments_are_checked_and_an_annotated_tuple_is_returned(broker, app):
    @app.workflow
    def resize(name: str, width: int) -> tuple[str, int]:
        return name, width

    with pytest.raises(TypeError):
        resize.submit("cat.png")
    handle = resize.submit("cat.png", width=200)
    broker.run(app)
    assert handle.result(timeout=0) == ("cat.png", 200)
