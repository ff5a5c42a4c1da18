"""Steps run once, are found by name, keep their types, and fail as their task's options say."""

# ruff: noqa: BLE001, DTZ001, PLW0108

import functools
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass
from datetime import datetime, timedelta
from decimal import Decimal

import pytest
import sentry_sdk

import taskq
from taskq.messages.steps import LoadSteps
from taskq.testing.runner import Runner
from tests.integration.workflows.conftest import deploy, error_of, state_of


@dataclass
class Payment:
    amount: Decimal
    lines: list[int]


def pay() -> Payment:
    return Payment(Decimal("1.50"), [1])


def decline(text="no funds"):
    raise LookupError(text)


def in_another_thread():
    with ThreadPoolExecutor() as pool:
        pool.submit(copy_context().run, taskq.step, "b", int).result()


def test_a_step_runs_once_and_other_code_at_every_wake(app, broker, work):
    effects, wakes = [], []

    @app.workflow
    def order(number):
        wakes.append(number)
        taskq.step("charge", effects.append, "charge")
        taskq.sleep("cool off", timedelta(hours=1))
        taskq.step("ship", effects.append, "ship")
        taskq.sleep("until", taskq.now("shipped") + timedelta(days=2))
        return number

    handle = order.submit(17)
    work()
    assert handle.status().waits.code == "suspended"
    assert '"cool off"' in handle.status().waits.text
    broker.advance(3599)
    assert work() == 0
    broker.advance(1)
    work()
    broker.advance(timedelta(days=2, seconds=-1))
    assert work() == 0
    broker.advance(1)
    work()
    assert handle.result(0) == 17
    assert effects == ["charge", "ship"]
    assert len(wakes) in (3, 5)


def test_a_replay_follows_each_step(app, broker):
    @app.workflow
    def three():
        return [taskq.step(f"s{n}", int, n) for n in range(3)]

    three.submit()
    assert broker.run(app) == 1
    handle = three.submit()
    assert broker.run(app, replay=True) == 4
    assert handle.result(0) == [0, 1, 2]


@pytest.mark.parametrize(
    ("second", "text"),
    [
        (lambda: taskq.step("", int), "1 to 200 printable characters"),
        (lambda: taskq.step("x" * 201, int), "1 to 200 printable characters"),
        (lambda: taskq.step(int, 1), "must be a string, not type"),
        (lambda: taskq.step("b", 5), "must be a function, not int"),
        (lambda: taskq.step("b", taskq.step, "c", int), "cannot be called inside the step 'b'"),
        (lambda: taskq.step("b", uuid.uuid4), "'b': its result is a UUID, but would come back as"),
        (lambda: taskq.step("b", lambda: {1, 2}), "returns=..."),
        (lambda: taskq.step("b", lambda: {"a": [(1, 2)]}), "its result['a'][0] is a tuple"),
        (lambda: taskq.step("b", lambda: pay()), "serialized only if an annotation names it"),
        (lambda: taskq.step("b", str, returns=int), "its result is a str, not an int"),
        (lambda: taskq.sleep("b", -1), "step 'b': duration: must be a finite time"),
        (lambda: taskq.sleep("b", datetime(2030, 1, 1)), "has no time zone"),
        (in_another_thread, "works only in the workflow's own thread"),
        (lambda: taskq.restart(1, 2), "too many positional arguments"),
    ],
)
def test_a_mistake_kills_the_task_without_retries(app, work, second, text):
    @app.workflow
    def wrong():
        taskq.step("a", int)
        second()

    handle = wrong.submit()
    work()
    assert text in error_of(handle)


def test_steps_need_a_workflow(app, broker):
    with pytest.raises(RuntimeError, match=r"step\(\) works only in a function with @app.workflow"):
        taskq.step("a", int)
    with pytest.raises(TypeError, match="unexpected keyword argument 'batch'"):
        app.workflow(batch=5)
    with pytest.raises(ValueError, match="at most 194 bytes"):
        app.workflow(name="x" * 195)(pay)
    with pytest.raises(taskq.WorkerError, match="it is a workflow"):
        taskq.Worker(broker.url, app.workflow(pay), "q")


def test_new_code_may_add_remove_and_move_steps(app, broker):
    effects = []

    def steps(*names):
        return [taskq.step(name, lambda n=name: effects.append(n) or n) for name in names]

    @app.workflow(name="order")
    def old():
        steps("a", "b", "gone")
        taskq.sleep("nap", 5)

    handle = old.submit()
    broker.run(app)
    deploy(app, "order")(lambda: steps("new", "b", "a"))
    broker.advance(5)
    broker.run(app)
    assert handle.result(0) == ["new", "b", "a"]
    assert effects == ["a", "b", "gone", "new"]


@pytest.mark.parametrize(
    ("changed", "text"),
    [
        (lambda: taskq.sleep("a", 1), "The step 'a' is stored as a step, but is now a timer"),
        (lambda: taskq.step("a", pay), "The step 'a' cannot be decoded: its value is a str"),
        (lambda: taskq.step("a", int), "The step 'a' cannot be decoded"),
    ],
)
def test_a_step_that_no_longer_fits_kills_the_task(app, broker, changed, text):
    @app.workflow(name="order")
    def old():
        taskq.step("a", str)
        taskq.sleep("nap", 5)

    handle = old.submit()
    broker.run(app)

    @deploy(app, "order")
    def new():
        with suppress(BaseException):
            changed()

    broker.advance(5)
    broker.run(app)
    assert text in error_of(handle)


def test_a_plain_task_never_runs_a_half_done_workflow(app, broker):
    handle = app.workflow(name="order")(lambda: taskq.sleep("nap", 5)).submit()
    broker.run(app)
    del app._tasks["order"]
    app.task(name="order")(lambda: "plain")
    broker.advance(5)
    assert broker.run(app) == 0
    assert handle.status().waits.code == "unknown_name"


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_every_run_gets_an_equal_copy(app, broker, work, codec):
    seen, original = [], pay()

    class Till:
        def take(self) -> Payment:
            return original

    def sloppy() -> int:
        return None

    @app.workflow(codec=codec)
    def order():
        values = [
            taskq.step("method", Till().take),
            taskq.step("partial", functools.partial(pay)),
            taskq.step("class", Decimal, "2.5"),
            taskq.step("id", uuid.uuid4, returns=uuid.UUID),
            taskq.step("pair", lambda: (1, b"x"), returns=tuple[int, bytes]),
            taskq.step("sloppy", sloppy),
            taskq.now("now"),
            taskq.uuid("uuid"),
        ]
        assert values[0] is not original
        values[0].lines.append(2)
        seen.append(values)
        taskq.sleep("nap", 5)

    handle, began = order.submit(), broker.now
    work()
    broker.advance(5)
    work()
    handle.result(0)
    first, second = seen
    assert first == second
    assert first[:3] == [Payment(Decimal("1.50"), [1, 2]), pay(), Decimal("2.5")]
    assert first[4:7] == [(1, b"x"), None, began]
    assert type(first[3]) is type(first[7]) is uuid.UUID


def test_a_suspension_counts_whatever_is_caught(app, broker):
    events = []

    @app.around_run
    def swallow(run, call_next):
        try:
            return call_next()
        except taskq.Suspended:
            events.append("hook")

    app.on_failure(lambda run, error: events.append(error))

    @app.workflow
    def stubborn():
        try:
            taskq.sleep("nap", 5)
        except Exception:
            events.append("never")
        except BaseException:
            with pytest.raises(taskq.Suspended):
                taskq.step("late", events.append, "never")
            raise KeyError from None
        finally:
            events.append("finally")
        return "done"

    handle = stubborn.submit()
    broker.run(app)
    assert (state_of(handle), events) == ("SCHEDULED", ["finally", "hook"])
    broker.advance(5)
    broker.run(app)
    assert (handle.result(0), events[2:]) == ("done", ["finally"])


def test_each_step_has_the_retries_of_the_task_and_one_key(app, broker, work):
    keys, failures = {"a": [], "b": []}, []
    app.on_failure(lambda run, error: failures.append(type(error)))

    def flaky(name):
        keys[name].append(taskq.current_task().step_key)
        return name if len(keys[name]) == 3 else decline()

    @app.workflow(max_retries=2, backoff=10, backoff_max=10)
    def order():
        with pytest.raises(RuntimeError, match="only inside"):
            _ = taskq.current_task().step_key
        try:
            return taskq.step("a", flaky, "a") + taskq.step("b", flaky, "b")
        except Exception:
            return "seen"

    handle = order.submit()
    for _ in range(4):
        work()
        assert "LookupError: no funds\n(in the step '" in handle.status().attempts[-1].error
        broker.advance(10)
    work()
    assert handle.result(0) == "ab"
    assert failures == [LookupError] * 4
    assert [len(set(one)) for one in (keys["a"], keys["b"], keys["a"] + keys["b"])] == [1, 1, 2]


@pytest.mark.parametrize(
    "options", [{"max_retries": 0}, {"give_up_on": LookupError}, {"retry_on": OSError}]
)
def test_the_last_error_is_stored_and_alike_in_every_run(app, broker, work, options):
    seen = []

    @app.workflow(**options)
    def order():
        try:
            taskq.step("charge", decline, "no\n\nfunds")
        except taskq.StepFailed as error:
            seen.append((error.name, error.type, error.text, str(error), error.__context__))
        taskq.sleep("nap", 5)

    handle = order.submit()
    work()
    broker.advance(5)
    work()
    handle.result(0)
    text = "step 'charge' failed with LookupError: no\n\nfunds"
    assert seen == [("charge", "LookupError", "no\n\nfunds", text, None)] * 2


def test_a_retry_that_does_not_count_needs_none_left(app, broker):
    answers = [taskq.Retry(after=30), "ok"]

    def ask():
        if isinstance(answer := answers.pop(0), Exception):
            raise answer
        return answer

    handle = app.workflow(max_retries=0)(lambda: taskq.step("ask", ask)).submit()
    broker.run(app)
    broker.advance(30)
    broker.run(app)
    assert handle.result(0) == "ok"


def test_a_redrive_repeats_only_what_failed(app, broker, work):
    effects, keys = [], []

    def ship():
        keys.append(taskq.current_task().step_key)
        return "sent" if len(keys) > 1 else decline("no van")

    @app.workflow(give_up_on=LookupError)
    def order():
        taskq.step("charge", effects.append, "charge")
        return taskq.step("ship", ship)

    handle = order.submit()
    work()
    assert error_of(handle).startswith("taskq.StepFailed: step 'ship' failed with LookupError")
    assert "in decline" in error_of(handle)
    app.client.redrive([handle.id])
    work()
    assert (handle.result(0), effects, len(set(keys))) == ("sent", ["charge"], 2)


def test_an_error_that_was_compensated_stays(app, broker, work):
    effects = []

    @app.workflow(max_retries=0)
    def order():
        taskq.step("charge", effects.append, "charge")
        try:
            taskq.step("ship", lambda: effects.append("ship") or decline())
        except taskq.StepFailed:
            taskq.step("refund", effects.append, "refund")
            raise

    handle = order.submit()
    work()
    app.client.redrive([handle.id])
    work()
    assert (state_of(handle), effects) == ("DEAD", ["charge", "ship", "refund"])
    app.client.steps.redrive(handle.id, from_step="ship")
    work()
    assert effects[3:] == ["ship", "refund"]


def test_a_value_that_is_too_large_is_stored_as_an_error(app, work):
    handle = app.workflow(lambda: taskq.step("large", lambda: "x" * (3 << 20))).submit()
    work()
    assert "step 'large' failed with ValueError: the result has 3,145,730 bytes" in error_of(handle)


@pytest.mark.lengthy
def test_each_step_fails_whose_result_has_no_space(app, broker):
    @app.workflow
    def greedy():
        stored_count = 0
        for number in range(40):
            with suppress(taskq.StepFailed):
                taskq.step(f"s{number}", lambda: "x" * 1_000_000)
                stored_count += 1
        return taskq.step("report", int, stored_count)

    handle = greedy.submit()
    broker.run(app)
    assert handle.result(0) == 33


def test_a_run_without_its_lease_stores_nothing_and_stops(app, broker):
    effects, failures = [], []
    app.on_failure(lambda run, error: failures.append(error))

    @app.workflow
    def order():
        with suppress(Exception):
            taskq.step("a", lambda: handle.cancel(force=True) and None)
        taskq.step("b", effects.append, "b")

    handle = order.submit()
    broker.run(app)
    assert (state_of(handle), effects, failures) == ("CANCELLED", [], [])
    assert [one.name for one in app.client.steps.read(handle.id).steps] == []


def test_a_first_run_reads_nothing_and_later_ones_only_what_is_new(app, broker, monkeypatch):
    requests, ask = [], Runner._ask

    def noting(runner, command):
        reply = ask(runner, command)
        requests.append(len(reply.steps) if type(command) is LoadSteps else type(command).__name__)
        return reply

    monkeypatch.setattr(Runner, "_ask", noting)
    child = app.task(name="child")(lambda: 1)

    @app.workflow
    def loop():
        taskq.step("a", int)
        for number in range(3):
            child.options(step=f"child {number}").submit().result()

    for _ in range(2):
        loop.submit()
        broker.run(app)
    waits = ["Wait", "TaskResult"]
    one = ["PutSteps", *waits, 2, *waits, 1, *waits, 1, "TaskResult"]
    assert requests == [0, "PutSteps", *one, *one]  # a process tells the cluster of the name once


def test_sentry_hears_of_failures_only(app, broker):
    events = []

    @app.workflow(max_retries=1, backoff=1)
    def order():
        taskq.sleep("nap", 1)
        taskq.step("charge", decline)

    client = sentry_sdk.Client(
        "http://key@127.0.0.1:1/1",
        before_send=lambda event, hint: events.append(hint["exc_info"][0]),
        default_integrations=False,
        auto_enabling_integrations=False,
    )
    with sentry_sdk.isolation_scope() as scope:
        scope.set_client(client)
        order.submit()
        for _ in range(3):
            broker.run(app)
            broker.advance(2)
    client.close()
    assert events == [LookupError, taskq.StepFailed]


def test_an_exit_in_a_step_is_its_failure(app, work):
    @app.workflow(max_retries=0)
    def leaving():
        try:
            return taskq.step("tool", sys.exit, 3)
        except taskq.StepFailed as error:
            return error.type

    handle = leaving.submit()
    work()
    assert handle.result(timeout=0) == "SystemExit"


def test_time_that_is_over_ends_a_sleep_at_once(app, work):
    handle = app.workflow(name="late")(lambda: taskq.sleep("rest", timedelta(seconds=-1))).submit()
    work()
    assert state_of(handle) == "COMPLETED"


def test_the_timer_of_a_wait_has_a_name_of_its_own(app, work):
    @app.workflow
    def clashing():
        taskq.step("go/timeout", int)
        taskq.Signal("go").wait(timeout=60)

    handle = clashing.submit()
    work()
    assert "'go/timeout' is used twice" in error_of(handle)


def test_a_compensation_may_be_named_after_its_step(app, work):
    @app.workflow
    def trip():
        try:
            taskq.sleep("hotel", 60)
        except taskq.CancelRequested:
            taskq.step("hotel/cancel", int)
            raise

    handle = trip.submit()
    work()
    handle.cancel()
    work()
    steps = {step.name: step.kind for step in app.client.steps.read(handle.id).steps}
    assert (state_of(handle), steps["hotel/cancel"]) == ("CANCELLED", "step")


def test_too_many_children_are_refused_before_the_first_starts(app, broker):
    spec = app.task(name="one")(lambda: 1).spec()
    handle = app.workflow(name="wide")(lambda: taskq.gather("all", [spec] * 20_000)).submit()
    assert broker.run(app) == 1
    assert "at most 20,000 steps" in error_of(handle)


def test_a_step_whose_result_does_not_fit_is_not_repeated(app, work):
    charges, kinds = [], [tuple[int, str]]

    @app.workflow
    def order():
        return taskq.step("charge", lambda: (17, charges.append(1)), returns=kinds[-1])

    handle = order.submit()
    work()
    assert "its value[1] is None, not a str" in error_of(handle)
    kinds.append(tuple[int, str | None])
    app.client.redrive([handle.id])
    work()
    assert (handle.result(), charges) == ([17, None], [1])


@pytest.mark.parametrize(("retries", "wanted"), [(0, [True]), (1, [False, True])])
def test_now_gives_the_retries_back(app, broker, retries, wanted):
    seen = []

    @app.workflow(max_retries=retries, backoff=0)
    def order():
        if taskq.current_task().attempt > retries:
            taskq.now("now")
            seen.append(taskq.current_task().is_last_try)
        raise OSError

    order.submit()
    broker.run(app)
    assert seen == wanted


def test_a_step_is_read_once_its_annotation_is_its_own_class(app, work):
    @dataclass
    class Payment:
        id: str

    class CardPayment(Payment):
        pass

    kinds = [Payment]

    @app.workflow
    def order():
        return taskq.step("charge", lambda: CardPayment(str(len(kinds))), returns=kinds[-1]).id

    handle = order.submit()
    for kind in (Payment | CardPayment, CardPayment):
        work()
        assert "correct the annotation, or" in error_of(handle)
        kinds.append(kind)
        app.client.redrive([handle.id])
    work()
    assert handle.result() == "1"
