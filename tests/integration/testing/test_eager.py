"""An eager broker, with which a submit runs its task before it returns."""

import contextvars
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from unittest import mock

import pytest

import taskq
from taskq.testing import Broker

pytest_plugins = ["pytester"]

paid = taskq.Signal("paid", int, answer=int)


def calling(stand_in):
    """Returns a function that calls a mock, because a task or step must be a real function."""

    def function():
        return stand_in()

    return function


@pytest.fixture
def notes():
    return []


@pytest.fixture
def note(app, notes):
    @app.task(name="note")
    def note(text):
        notes.append(text)
        return text

    return note


def test_a_submit_runs_its_task_in_the_callers_thread(app):
    threads = []
    app.task(name="look")(lambda: threads.append(threading.current_thread())).submit()
    assert threads == [threading.current_thread()]


def test_a_task_gets_serialized_arguments_and_passes_the_hooks(app, notes, note):
    @app.around_run
    def record(run, call_next):
        notes.append(run.name)
        return call_next()

    note.submit((1, 2))
    assert notes == ["note", [1, 2]]


def test_a_task_has_no_context_variables_of_its_submitter(app):
    user = contextvars.ContextVar("user", default="nobody")
    user.set("ann")

    @app.task
    def who():
        return user.get()

    assert who.submit().result() == "nobody"


def test_the_switch_can_be_turned_off_and_on(eager_broker, app, notes, note):
    eager_broker.eager = False
    note.submit("first")
    assert notes == []
    eager_broker.eager = True
    note.submit("second")
    assert notes == ["first", "second"]


def test_run_counts_its_runs_on_an_eager_broker(eager_broker, app, note):
    eager_broker.eager = False
    note.submit("first")
    note.submit("second")
    eager_broker.eager = True
    assert eager_broker.run(app) == 2


def test_closing_restores_the_environment():
    before = dict(os.environ)
    with Broker(eager=True) as broker:
        assert os.environ["TASKQ_APP_URL"] == broker.url
    assert os.environ == before
    assert not broker.eager
    with pytest.raises(RuntimeError, match="the broker is closed"):
        broker.eager = True


def test_the_fixtures_restore_the_environment_in_any_order(pytester):
    pytester.makeconftest('pytest_plugins = ["taskq.testing.fixtures"]')
    pytester.makepyfile("""
        import os, pytest

        @pytest.fixture
        def eager(taskq_broker):
            taskq_broker.eager = True

        def test_switch_first(monkeypatch, eager, taskq_url): pass
        def test_url_first(taskq_url, eager): pass
        def test_afterwards(): assert "TASKQ_APP_URL" not in os.environ
    """)
    pytester.inline_run("-q", "-p", "no:asyncio").assertoutcome(passed=3)


# --- what is submitted ----------------------------------------------------------------------------


def test_tasks_of_a_task_run_after_it_and_before_the_first_submit_returns(app, notes):
    @app.task
    def count_down(number):
        if number:
            count_down.submit(number - 1)
        notes.append(number)

    count_down.submit(3)
    assert notes == [3, 2, 1, 0]


def test_a_task_that_waits_for_another_runs_it_in_the_same_thread(app):
    @app.task
    def inner():
        return threading.get_ident()

    @app.task
    def outer():
        return inner.submit().result()

    assert outer.submit().result() == threading.get_ident()


def test_bulk_submits_run_by_priority(app, notes, note):
    app.submit_many([note.spec("low"), note.options(priority="high").spec("high")])
    app.client.submit_atomic([note.spec("atomic")])
    assert notes == ["high", "low", "atomic"]


def test_the_tasks_of_a_pipeline_run_at_its_end(app, notes, note):
    with app.pipeline():
        note.submit("first")
        note.submit("second")
    assert notes == ["first", "second"]


def test_a_result_is_available_inside_a_pipeline(app, note):
    with app.pipeline():
        assert note.submit("first").result() == "first"


def test_a_chord_runs_to_its_end(app, notes, note):
    taskq.chain(taskq.group(note.spec(number) for number in range(3)), note).submit()
    assert notes == [0, 1, 2, [0, 1, 2]]


def test_a_unique_task_that_waits_is_joined(eager_broker, notes, note):
    later = note.options(unique="key", delay=5)
    later.submit("first")
    assert later.submit("second").joined
    eager_broker.advance(5)
    assert notes == ["first"]


def test_a_paused_queue_runs_when_it_is_resumed(app, notes, note):
    app.client.create_queue("default")
    app.client.pause_queue("default")
    note.submit("held")
    assert notes == []
    app.client.resume_queue("default")
    assert notes == ["held"]


def test_apps_that_share_a_queue_run_their_own_tasks(app, notes, note):
    with taskq.App() as other:
        other.task(name="relay")(lambda text: app.submit("note", text) and None)
        app.submit("relay", "passed on")
    assert notes == ["passed on"]


def test_the_submitting_app_wins_if_a_name_is_defined_twice(notes, note):
    with taskq.App() as newer:
        newer.task(name="note")(lambda text: None)
        note.submit("mine")
    assert notes == ["mine"]


def test_a_task_that_no_app_defines_stays_ready(app):
    handle = app.submit("billing.charge")
    assert handle.status().state.name == "READY"
    with pytest.raises(TimeoutError, match="nothing more is due"):
        handle.result()


def test_start_hooks_run_once_and_may_submit(app, notes, note):
    app.on_process_start(lambda: note.submit("started") and None)
    note.submit("first")
    note.submit("second")
    assert notes == ["first", "started", "second"]


# --- failures -------------------------------------------------------------------------------------


@pytest.mark.parametrize("error", [ConnectionError(), taskq.Retry(after=30, counts=True)])
def test_a_submit_moves_the_clock_to_the_retries_of_its_task(eager_broker, app, error):
    call = mock.Mock(side_effect=[error, error, "sent"])
    handle = app.task(name="send", backoff=600)(calling(call)).submit()
    assert call.call_count == 3
    assert handle.result() == "sent"
    assert eager_broker.elapsed >= 60


def test_a_total_timeout_ends_the_retries(eager_broker, app):
    call = mock.Mock(side_effect=taskq.Retry(after=60, counts=True))
    handle = app.task(name="send", max_retries=1000, total_timeout=150)(calling(call)).submit()
    assert call.call_count == 3
    assert eager_broker.elapsed == 150
    assert handle.status().state.name == "DEAD"


def test_a_submit_waits_for_the_retries_of_one_child_after_another(app):
    call = mock.Mock(side_effect=[ConnectionError, 1, ConnectionError, 2])
    child = app.task(name="child")(calling(call))

    @app.workflow
    def parent():
        return child.submit().result() + child.submit().result()

    assert parent.submit().status().state.name == "COMPLETED"


def test_a_task_that_another_awaits_is_retried_without_moving_the_clock(eager_broker, app):
    call = mock.Mock(side_effect=[ConnectionError, "sent"])
    inner = app.task(name="inner", backoff=600)(calling(call))
    outer = app.task(name="outer")(lambda: inner.submit().result())
    assert outer.submit().result() == "sent"
    assert eager_broker.elapsed == 0


def test_a_submit_does_not_wait_for_retries_of_tasks_that_keep_coming(eager_broker, app):
    @app.task(max_retries=1)
    def poll():
        if taskq.current_task().attempt == 1:
            poll.options(delay=7).submit()
        raise taskq.Retry(after=60, counts=True)

    poll.submit()
    assert eager_broker.elapsed == 60


@pytest.mark.parametrize("kind", ["plain", "async", "step", "batch"])
def test_pytest_fail_in_a_task_fails_the_test(app, note, kind):
    call = mock.Mock(side_effect=lambda: pytest.fail("no mail expected"))

    async def coroutine(_):
        call()

    definitions = {
        "plain": (app.task(name="send"), lambda _: call()),
        "async": (app.task(name="send"), coroutine),
        "step": (app.workflow(name="send"), lambda _: taskq.step("mail", calling(call))),
        "batch": (app.task(name="send", batch=5), lambda _: call()),
    }
    define, function = definitions[kind]
    with pytest.raises(pytest.fail.Exception, match="no mail expected"):
        define(function).submit("ann")
    note.submit("next")
    assert call.call_count == 1


@pytest.mark.parametrize(
    ("options", "attempt_count"), [({"max_retries": 2}, 3), ({"give_up_on": KeyError}, 1)]
)
def test_an_error_is_raised_by_result_and_not_by_submit(app, options, attempt_count):
    call = mock.Mock(side_effect=KeyError("tea"))
    handle = app.task(name="take", **options)(calling(call)).submit()
    assert call.call_count == attempt_count
    with pytest.raises(taskq.TaskFailed) as raised:
        handle.result()
    assert raised.value.type == "KeyError"


def test_a_redrive_runs_the_task_again(app):
    call = mock.Mock(side_effect=[KeyError, "found"])
    handle = app.task(name="take", max_retries=0)(calling(call)).submit()
    app.client.redrive([handle.id])
    assert call.call_count == 2


def test_ctrl_c_in_a_task_stops_the_test(app):
    call = mock.Mock(side_effect=KeyboardInterrupt)
    with pytest.raises(KeyboardInterrupt):
        app.task(name="slow")(calling(call)).submit()


# --- time -----------------------------------------------------------------------------------------


def test_advance_runs_each_task_at_its_time(eager_broker, app, notes):
    @app.task
    def poll():
        notes.append(eager_broker.elapsed)
        poll.options(delay=60).submit()

    poll.submit()
    assert notes == [0]
    eager_broker.advance(150)
    assert notes == [0, 60, 120]
    assert eager_broker.elapsed == 150


def test_a_wait_for_a_result_moves_the_clock_up_to_its_timeout(eager_broker, note):
    handle = note.options(delay=timedelta(hours=1)).submit("late")
    with pytest.raises(TimeoutError, match="on the test broker's clock"):
        handle.result(timeout=600)
    assert eager_broker.elapsed == 600
    assert handle.result() == "late"
    assert eager_broker.elapsed == 3600


@pytest.mark.parametrize("options", [{"limits": ["api"]}, {"lane": "ann", "lane_rate": "1/m"}])
def test_a_submit_moves_the_clock_past_a_rate(eager_broker, app, notes, note, options):
    app.limits.put("api", rate="1/m")
    limited = note.options(**options)
    limited.submit(0)
    limited.submit(1)
    assert notes == [0, 1]
    app.submit_many([limited.spec(2), limited.spec(3)])
    assert notes == [0, 1, 2, 3]
    assert round(eager_broker.elapsed) == 180


def test_dates_from_the_real_time_are_due_on_time(eager_broker, notes, note):
    note.submit("first")
    note.options(at=datetime.now(UTC)).submit("now")
    note.options(at=datetime.now(UTC) + timedelta(hours=1)).submit("later")
    assert notes == ["first", "now"]
    eager_broker.advance(3600)
    assert notes == ["first", "now", "later"]


def test_a_broker_with_a_start_keeps_its_date():
    start = datetime(2020, 1, 1, tzinfo=UTC)
    with Broker(start=start, eager=True) as broker, taskq.App() as app:
        app.task(name="nothing")(lambda: None).submit()
        assert broker.now == start


def test_a_workflow_runs_until_it_waits_and_a_signal_resumes_it(eager_broker, app, notes, note):
    @app.workflow
    def order():
        note.submit("ordered").result()
        amount = paid.wait()
        paid.answer(2 * amount)
        taskq.sleep("cool off", timedelta(days=14))
        return note.submit("shipped").result()

    handle = order.submit()
    assert notes == ["ordered"]
    with pytest.raises(TimeoutError, match="paid"):
        handle.result()
    assert paid.ask(handle, 21) == 42
    assert notes == ["ordered"]
    assert handle.result() == "shipped"


def test_a_failing_step_is_retried_and_then_undone(app, notes, note):
    charge = mock.Mock(side_effect=ConnectionError)

    @app.workflow(max_retries=2)
    def order():
        taskq.undo(note.spec("released"))
        taskq.step("charge", calling(charge))

    order.submit()
    assert charge.call_count == 3
    assert notes == ["released"]


def test_a_cancellation_runs_the_undos(app, notes, note):
    @app.workflow
    def order():
        taskq.undo(note.spec("released"))
        paid.wait()

    order.submit().cancel()
    assert notes == ["released"]


# --- threads --------------------------------------------------------------------------------------


def test_each_of_many_threads_finds_its_task_done(notes, note):
    def submit_and_look(number):
        note.submit(number)
        return number in notes

    with ThreadPoolExecutor(4) as threads:
        assert all(threads.map(submit_and_look, range(20)))


def test_a_task_may_wait_for_its_own_thread_that_submits(app, notes, note):
    @app.task
    def fan_out():
        with ThreadPoolExecutor(2) as threads:
            list(threads.map(note.submit, range(4)))

    fan_out.submit()
    assert sorted(notes) == [0, 1, 2, 3]
