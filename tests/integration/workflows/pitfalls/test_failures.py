"""Steps that fail, results that are lost, and results that are too large."""

import threading
from collections import Counter

import pytest

import taskq
from tests.integration.workflows.conftest import error_of, state_of
from tests.integration.workflows.pitfalls.conftest import LATER, go, names_of_steps


def test_each_step_has_its_retries_and_a_child_its_own_policy(app, keep_working):
    tries = Counter()

    def flaky(name, failures):
        tries[name] += 1
        if tries[name] <= failures:
            raise OSError(name)

    patient = app.task(name="patient", max_retries=5)(flaky)

    @app.workflow(max_retries=2)
    def order():
        taskq.step("a", flaky, "a", 2)
        patient.submit("child", 5).result()
        try:
            taskq.step("b", flaky, "b", 99)
        except taskq.StepFailed:
            return f"gave up after {tries['b']} tries"
        return "went on"

    handle = order.submit()
    keep_working()
    assert handle.result(0) == "gave up after 3 tries"
    assert tries == {"a": 3, "child": 6, "b": 3}


def test_any_exception_is_stored_with_the_name_of_its_step(app, work):
    class AwkwardError(Exception):
        def __init__(self, *, code):
            super().__init__(f"card declined \ud800 ({code})")
            self.lock = threading.Lock()

    def charge():
        raise AwkwardError(code=51)

    seen = []

    @app.workflow(max_retries=0)
    def order():
        try:
            taskq.step("reserve", int)
            taskq.step("charge", charge)
        except taskq.StepFailed as error:
            seen.append((error.name, error.type, error.text))
        go.wait()

    handle = order.submit()
    work()
    go.send(handle)
    work()
    assert len(seen) >= 2
    assert set(seen) == {("charge", "AwkwardError", "card declined ? (51)")}


def test_a_step_whose_result_was_lost_repeats_with_the_same_key(app, broker, keep_working):
    keys = []

    def send():
        keys.append(taskq.current_task().step_key)
        if len(keys) < 3:
            broker.advance(LATER)  # the lease ends before the result is stored

    @app.workflow
    def mail():
        taskq.step("first mail", send)
        taskq.step("second mail", send)

    handles = [mail.submit()]
    keep_working()
    handles.append(mail.submit())
    keep_working()
    assert [state_of(one) for one in handles] == ["COMPLETED"] * 2
    assert list(Counter(keys).values()) == [3, 1, 1, 1]


def test_the_late_result_of_a_deleted_task_is_not_stored(app, broker, work):
    effects = []

    def outlive():
        handle.cancel(force=True)
        app.client.actions.delete([handle.id])

    @app.workflow
    def order():
        taskq.step("before", int)
        taskq.step("late", outlive)
        taskq.step("after", effects.append, "after")

    handle = order.submit()
    work()
    broker.advance(1)
    with pytest.raises(taskq.NotFound):
        names_of_steps(app, handle)
    assert (effects, app.client.stats().step_size) == ([], 0)


def test_too_much_data_fails_once_and_the_task_can_be_read_and_deleted(app, broker):
    calls = []

    def make(size):
        calls.append(size)
        return "x" * size

    @app.workflow
    def hoard(size, count):
        for number in range(count):
            taskq.step(f"part {number}", make, size)

    one, many = hoard.submit(4_000_000, 1), hoard.submit(1_000_000, 40)
    for _ in range(2):
        broker.run(app)
        broker.advance(LATER)
    assert "step 'part 0' failed with ValueError: the result has 4,000,002 bytes" in error_of(one)
    assert "at most" in error_of(many)
    assert Counter(calls) == {4_000_000: 1, 1_000_000: 34}
    assert "step 'part 33' failed with ValueError: the workflow has no space" in error_of(many)
    assert "part 32" in names_of_steps(app, many)
    assert app.client.delete_dead([one.id, many.id]) == [None, None]
