"""A cancel never skips or overtakes an undo (W1), and never vanishes (W2)."""

import asyncio
import contextlib
import re
import threading
import time
from functools import partial
from unittest.mock import AsyncMock

import anyio
import pytest

import taskq
from taskq.workflows.coroutines import lookout, undoing
from tests.integration.workflows.conftest import error_of, state_of

go, moved = taskq.Signal("go", str), taskq.Signal("moved", str)


@pytest.fixture
def effects():
    return []


@pytest.fixture
def quick_looks(monkeypatch):
    monkeypatch.setattr(lookout, "POLL_SECS_MAX", 0.04)


def time_out_and_cancel(flow, broker, work):
    handle = flow.submit()
    work()
    broker.advance(6)
    handle.cancel()
    work()
    return handle


def cancel_while_suspended(flow, work):
    handle = flow.submit()
    work()
    assert state_of(handle) == "SCHEDULED"
    handle.cancel()
    work()
    return handle


@pytest.mark.parametrize("how", ["step", "child", "gather", "now"])
def test_a_cancel_after_a_time_out_skips_no_undo(app, broker, work, effects, how):
    refund = app.task(name="refund")(lambda text: effects.append(text))  # noqa: PLW0108

    @app.workflow
    def order():
        try:
            go.wait(timeout=5)
        except TimeoutError:
            if how == "child":
                refund.submit("refund").result(timeout=60)
            elif how == "gather":
                taskq.gather("refunds", [refund.spec("refund")])
            else:
                taskq.step(f"refund {how == 'now' and taskq.now('at')}", effects.append, "refund")
            raise

    assert (state_of(time_out_and_cancel(order, broker, work)), effects) == (
        "CANCELLED",
        ["refund"],
    )


@pytest.mark.parametrize("how", ["task", "after a gather", "after a time-out"])
def test_helpers_of_a_handler_are_shielded(app, broker, work, effects, how):
    async def fail():
        raise ValueError

    async def undo():
        if how == "after a gather":
            with contextlib.suppress(ValueError):
                await asyncio.gather(fail())
        elif how == "after a time-out":
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(0):
                    await asyncio.sleep(9)
        await taskq.step_async("refund", effects.append, "refund")

    @app.workflow
    async def order():
        try:
            await go.wait_async(timeout=5)
        except TimeoutError:
            await (asyncio.create_task(undo()) if how == "task" else undo())
            raise

    assert (state_of(time_out_and_cancel(order, broker, work)), effects) == (
        "CANCELLED",
        ["refund"],
    )


def test_a_deferred_cancel_is_raised_at_the_next_open_place(app, broker, work, effects):
    @app.workflow
    def order():
        try:
            go.wait(timeout=5)
        except TimeoutError:
            taskq.step("remind", effects.append, "remind")
        taskq.step("ship", effects.append, "ship")

    assert (state_of(time_out_and_cancel(order, broker, work)), effects) == (
        "CANCELLED",
        ["remind"],
    )


FAILURES = taskq.TaskFailed, taskq.CancelRequested

NESTED = """
async def approve():
    try:
        await go.wait_async(timeout=5)
    {inner}:
        await taskq.step_async("inner", effects.append, "inner")
        {then}

async def order():
    try:
        with contextlib.nullcontext():
            await {call}
    {outer}:
        await taskq.step_async("outer", effects.append, "outer")
        raise
"""
CANCEL, TIMEOUT = "except taskq.CancelRequested", "except TimeoutError as error"


@pytest.mark.parametrize("call", ["plain", "approve()", "asyncio.gather(approve())"])
@pytest.mark.parametrize(
    ("inner", "then", "outer", "outcome"),
    [
        (TIMEOUT, "raise", CANCEL, "DEAD inner"),
        (TIMEOUT, "pass", "except FAILURES", "COMPLETED inner"),
        ("except* TimeoutError", "pass", "except* (OSError, *FAILURES)", "COMPLETED inner"),
        (TIMEOUT, "raise", "except Exception", "CANCELLED inner outer"),
        (TIMEOUT, "raise", "except", "CANCELLED inner outer"),
        (TIMEOUT, "raise", "finally", "CANCELLED inner outer"),
        ("except Exception", "raise", "except (OSError, *FAILURES)", "CANCELLED inner outer"),
        (f"{CANCEL}: pass\n    {TIMEOUT}", "pass", CANCEL, "COMPLETED inner"),
        (f"{CANCEL}: raise\n    except Exception", "pass", CANCEL, "COMPLETED inner"),
        (f"{CANCEL} as error:\n        raise\n    except", "pass", CANCEL, "COMPLETED inner"),
        ("except KeyError: pass\n    except", "pass", CANCEL, "COMPLETED inner"),
        ("except type(Exception())", "pass", CANCEL, "COMPLETED inner"),
        ("except Exception", "raise", CANCEL, "DEAD inner"),
    ],
)
def test_nested_handlers(app, broker, effects, call, inner, then, outer, outcome):
    source = NESTED.format(inner=inner, then=then, outer=outer, call=call)
    if call == "plain":
        source = re.sub("async |await |_async", "", source).replace("plain", "approve()")
    exec(source, names := {**globals(), "effects": effects})
    order = app.workflow(name="order")(names["order"])
    handle = time_out_and_cancel(order, broker, lambda: broker.run(app, replay=True))
    assert [state_of(handle), *effects] == outcome.split()


@pytest.mark.parametrize("caught", [taskq.CancelRequested, Exception, BaseException])
def test_an_outer_handler_does_not_stop_a_fallback_that_waits(app, work, effects, caught):
    ship = app.task(name="ship", queue="carrier")(lambda: effects.append("ship"))

    @app.workflow(max_retries=0)
    def order():
        try:
            try:
                taskq.step("express", lambda: 1 / 0)
            except taskq.StepFailed:
                ship.submit().result()
            go.wait()
        except caught:
            taskq.step("refund", effects.append, "refund")
            raise

    app.client.create_queue("carrier")
    app.client.pause_queue("carrier")
    handle = cancel_while_suspended(order, work)
    app.client.resume_queue("carrier")
    work()
    assert state_of(handle) == "CANCELLED"
    assert effects == ["ship", "refund"]


@pytest.mark.parametrize("how", ["result", "time-out", "gather", "first"])
@pytest.mark.parametrize(
    ("caught", "outcome"),
    [((), "CANCELLED refund"), ((taskq.CancelRequested,), "COMPLETED ship")],
)
def test_a_child_workflow_is_an_undo_only_if_its_try_catches_the_cancel(
    app, broker, work, effects, how, caught, outcome
):
    @app.workflow
    def back_order():
        try:
            taskq.sleep("stock", 60)
            taskq.step("ship", effects.append, "ship")
        except taskq.CancelRequested:
            taskq.step("refund", effects.append, "refund")
            raise

    @app.workflow(max_retries=0)
    def order():
        try:
            taskq.step("reserve", lambda: 1 / 0)
        except (taskq.StepFailed, *caught):
            if how == "gather":
                taskq.gather("all", [back_order.spec()])
            elif how == "first":
                taskq.first("any", back_order.submit())
            else:
                back_order.submit().result(timeout=None if how == "result" else 99)

    handle = cancel_while_suspended(order, work)
    broker.advance(60)
    work()
    assert [state_of(handle), *effects] == outcome.split()


@pytest.mark.parametrize(("delay", "outcome"), [(None, "COMPLETED ship"), (60, "CANCELLED refund")])
def test_a_fallback_that_is_awaited_later_ships_or_refunds(
    app, broker, work, effects, delay, outcome
):
    ship = app.task(name="ship", queue="carrier")(lambda: effects.append("ship"))

    @app.workflow(max_retries=0)
    def order():
        try:
            taskq.step("express", lambda: 1 / 0)
        except taskq.StepFailed:
            parcel = ship.options(delay=delay).submit()
        try:
            parcel.result()
        except taskq.CancelRequested:
            taskq.step("refund", effects.append, "refund")
            raise

    app.client.create_queue("carrier")
    app.client.pause_queue("carrier")
    handle = cancel_while_suspended(order, work)
    app.client.resume_queue("carrier")
    broker.advance(60)
    work()
    assert [state_of(handle), *effects] == outcome.split()


@pytest.mark.parametrize("caught", [TimeoutError, Exception])
@pytest.mark.parametrize("reminds", [False, True])
def test_a_handler_that_waits_again_for_its_child_ends_as_cancelled(
    app, broker, work, reminds, caught
):
    ship = app.task(name="ship")(lambda: None)

    @app.workflow(max_retries=0)
    def order():
        shipping = ship.options(delay=60).submit()
        try:
            shipping.result(timeout=5)
        except caught:
            if reminds:
                taskq.step("remind", lambda: None)
            shipping.result()

    assert state_of(time_out_and_cancel(order, broker, work)) == "CANCELLED"


@pytest.mark.parametrize("how", ["child", "shield", "retry", "step"])
def test_the_handler_of_an_error_may_need_the_rest_of_its_gather(
    app, broker, work, effects, monkeypatch, how
):
    if how == "step":
        monkeypatch.setattr(undoing, "OVERTAKE_SECS", 0.05)
    is_uploaded = threading.Event()

    @app.task(backoff=5)
    def mail():
        assert is_uploaded.wait(30 if how == "step" else 0)
        effects.append("mail")

    async def export():
        await taskq.step_async("render", asyncio.sleep, 0.02)
        await taskq.step_async("upload", is_uploaded.set)

    @app.workflow(max_retries=0)
    async def report():
        try:
            await asyncio.gather(export(), taskq.step_async("push", lambda: 1 / 0))
        except taskq.StepFailed:
            if how in ("retry", "step"):
                step = taskq.step_async.options(max_retries=int(how == "retry"), backoff=5)
                return await step("mail", mail.function)
            with taskq.shield() if how == "shield" else contextlib.nullcontext():
                await (await mail.submit_async())

    handle = report.submit()
    work()
    broker.advance(10)
    work()
    assert (state_of(handle), effects) == ("COMPLETED", ["mail"])


@pytest.mark.parametrize("trouble", ["error", "cancel"])
@pytest.mark.parametrize("is_in_handler", [True, False])
def test_a_replay_ends_the_pause_of_a_branch_at_the_same_place(
    app, broker, work, effects, trouble, is_in_handler
):
    book = app.task(name="book")(lambda: effects.append("book"))

    @app.workflow(max_retries=0)
    async def trip():
        booked = []

        async def hotel():
            await taskq.step_async("quote", quote)
            booked.append(await (await book.submit_async()))

        async def count():
            await taskq.sleep_async("settle", 60)
            return len(booked)

        await taskq.step_async("check", int)
        try:
            await asyncio.gather(hotel(), flight())
        except taskq.StepFailed, taskq.CancelRequested:
            await taskq.step_async("tell", int)
            if is_in_handler:
                return await count()
        with taskq.shield() if trouble == "cancel" else contextlib.nullcontext():
            return await count()

    async def quote():
        if trouble == "cancel":
            await asyncio.to_thread(handle.cancel)
        await asyncio.sleep(0.02)

    async def flight():
        await (go.wait_async() if trouble == "cancel" else taskq.step_async("fly", lambda: 1 / 0))

    handle = trip.submit()
    work()
    broker.advance(60)
    work()
    assert handle.result(timeout=0) == len(effects)


def test_a_task_that_the_code_has_created_does_not_pause(app, broker, work, effects):
    async def book():
        await taskq.sleep_async("reserve", 5)
        await taskq.step_async("confirm", effects.append, "confirm")

    @app.workflow
    async def order():
        approval, booking = map(asyncio.create_task, (go.wait_async(), book()))
        try:
            await asyncio.gather(approval, booking)
        except taskq.CancelRequested:
            await taskq.sleep_async("settle", 60)
            return booking.done()

    handle = cancel_while_suspended(order, work)
    for secs in (5, 60):
        broker.advance(secs)
        work()
    assert (handle.result(timeout=0), effects) == (True, ["confirm"])


def test_a_replay_keeps_a_late_cancel_ahead_of_a_younger_signal(app, broker, work, effects):
    def pack():
        handle.cancel()
        go.send(handle, "signal")

    @app.workflow
    async def order():
        seen = []

        async def ship():
            try:
                await taskq.step_async("ship", int)
            except taskq.CancelRequested:
                seen.append("cancel")

        async def listen():
            seen.append(await go.wait_async())

        await taskq.step_async("pack", pack)
        await asyncio.gather(ship(), listen())
        with taskq.shield():
            await taskq.step_async("note", effects.extend, seen)
            await taskq.sleep_async("pause", 5)
        return seen

    handle = order.submit()
    work()
    broker.advance(5)
    work()
    assert handle.result(timeout=0) == effects == ["cancel", "signal"]


@pytest.mark.parametrize("how", ["submit", "gather"])
def test_a_cancel_stops_a_debounced_fallback(app, work, how):
    publish = app.task(name="publish", unique=True, debounce=60)(lambda: None)

    @app.workflow(max_retries=0)
    def edit():
        try:
            taskq.step("push", lambda: 1 / 0)
        except taskq.StepFailed:
            publish.submit().result() if how == "submit" else taskq.gather("all", [publish.spec()])

    assert state_of(cancel_while_suspended(edit, work)) == "CANCELLED"


def test_an_undo_that_a_cancel_could_stop_still_comes_after_other_steps(app, work, effects):
    async def charge():
        await asyncio.sleep(0.02)
        effects.append("charge")

    @app.workflow(max_retries=0)
    async def order():
        try:
            try:
                await asyncio.gather(
                    taskq.step_async("charge", charge), taskq.step_async("check", lambda: 1 / 0)
                )
            except taskq.StepFailed:
                await taskq.step_async("refund", effects.append, "refund")
        except taskq.CancelRequested:
            pass

    order.submit()
    work()
    assert effects == ["charge", "refund"]


def test_a_cancel_stays_at_a_place_that_has_become_shielded(app, broker, work, effects):
    shield = contextlib.nullcontext

    @app.workflow
    async def order():
        with contextlib.suppress(TimeoutError):
            await go.wait_async(timeout=5)
        try:
            with shield():
                await taskq.step_async("ship", effects.append, "ship")
        except taskq.CancelRequested:
            await taskq.sleep_async("settle", 5)
            await taskq.step_async("refund", effects.append, "refund")
            raise

    handle = time_out_and_cancel(order, broker, work)
    shield = taskq.shield
    broker.advance(5)
    work()
    assert (state_of(handle), effects) == ("CANCELLED", ["refund"])


def test_an_undo_comes_after_a_step_in_the_background(app, broker, effects):
    has_cancel = threading.Event()

    def charge():
        handle.cancel()
        assert has_cancel.wait(30)
        time.sleep(0.05)  # an undo that does not wait comes first
        effects.append("charge")

    @app.workflow
    async def order():
        await taskq.step_async("check", int)
        charging = asyncio.create_task(taskq.step_async("charge", charge))
        try:
            await go.wait_async()
            await charging
        except taskq.CancelRequested:
            has_cancel.set()
            await taskq.step_async("refund", effects.append, "refund")
            raise

    handle = order.submit()
    broker.run(app)
    assert effects == ["charge", "refund"]


def test_no_signal_overtakes_a_cancel_during_the_first_step(app, work, effects):
    def charge():
        handle.cancel()
        go.send(handle, "approved")

    @app.workflow
    def order():
        try:
            taskq.step("charge", charge)
            go.wait()
            with taskq.shield():
                taskq.step("ship", effects.append, "ship")
        except taskq.CancelRequested:
            taskq.step("refund", effects.append, "refund")
            raise

    handle = order.submit()
    work()
    assert (state_of(handle), effects) == ("CANCELLED", ["refund"])


def test_a_sleep_in_a_handler_hears_the_cancel_unless_it_is_shielded(app, broker, work, effects):
    def flow(shield):
        def order():
            try:
                go.wait(timeout=5)
            except TimeoutError:
                with shield():
                    taskq.sleep("pause", 60)
                    taskq.step("refund", effects.append, "refund")
                raise

        return app.workflow(name=shield.__name__)(order)

    assert state_of(time_out_and_cancel(flow(contextlib.nullcontext), broker, work)) == "CANCELLED"
    handle = time_out_and_cancel(flow(taskq.shield), broker, work)
    assert (state_of(handle), effects) == ("SCHEDULED", [])
    broker.advance(60)
    work()
    assert (state_of(handle), effects) == ("CANCELLED", ["refund"])


def test_a_shielded_child_that_waits_is_not_cancelled(app, broker, work):
    refund = app.task(name="refund")(lambda: "refunded")
    seen = []

    @app.workflow
    async def order():
        with taskq.shield():
            seen.append(await (await refund.options(delay=9).submit_async()))
        await go.wait_async()

    handle = cancel_while_suspended(order, work)
    broker.advance(9)
    work()
    assert (state_of(handle), set(seen)) == ("CANCELLED", {"refunded"})


def test_a_dead_workflow_keeps_its_cancel_for_a_redrive(app, work, effects):
    labels = []

    @app.workflow(max_retries=0)
    def order():
        try:
            taskq.step("charge", effects.append, "charge")
            taskq.step("ship", lambda: effects.append(labels.pop()))
        except taskq.CancelRequested:
            taskq.step("refund", effects.append, "refund")
            raise

    handle = order.submit()
    work()
    assert handle.cancel().state.name == state_of(handle) == "DEAD"
    labels.append("label")
    assert app.client.redrive([handle.id]) == [None]
    work()
    assert (state_of(handle), effects) == ("CANCELLED", ["charge", "refund"])


def test_a_failed_undo_is_a_dead_letter_in_spite_of_a_cancel(app, broker, work):
    @app.workflow(max_retries=0)
    def order():
        try:
            go.wait(timeout=5)
        except TimeoutError:
            taskq.step("refund", lambda: 1 / 0)

    assert "step 'refund' failed" in error_of(time_out_and_cancel(order, broker, work))


@pytest.mark.parametrize(("is_wrapped", "state"), [(False, "DEAD"), (True, "CANCELLED")])
def test_an_error_of_the_handler_itself_is_not_hidden(app, broker, work, is_wrapped, state):
    @app.workflow(max_retries=0)
    def order():
        try:
            go.wait(timeout=5)
        except TimeoutError as error:
            taskq.step("refund", str, "declined")
            if is_wrapped:
                raise LookupError("nobody has approved") from error
            raise RuntimeError("the refund was declined")  # noqa: B904

    assert state_of(time_out_and_cancel(order, broker, work)) == state


def test_a_shield_covers_the_retry_of_a_first_step(app, work, effects):
    def charge():
        effects.append("charge")
        assert len(effects) > 1

    @app.workflow
    def trial():
        with taskq.shield():
            taskq.step("charge", charge)
            taskq.step("refund", effects.append, "refund")

    handle = trial.submit()
    work()
    handle.cancel()
    work()
    assert effects == ["charge", "charge", "refund"]


def test_a_thread_that_hangs_is_waited_for_only_a_while(app, broker, monkeypatch, caplog):
    monkeypatch.setattr(undoing, "OVERTAKE_SECS", 0.01)
    answers = threading.Event()

    def bank(loop, limit):
        loop.call_soon_threadsafe(limit.reschedule, 0)
        answers.wait()

    @app.workflow
    async def order():
        try:
            async with asyncio.timeout(600) as limit:
                await taskq.step_async("bank", bank, asyncio.get_running_loop(), limit)
        except TimeoutError:
            return await taskq.step_async("fallback", str, "invoice")

    handle = order.submit()
    broker.run(app)
    answers.set()
    assert handle.result(0) == "invoice"
    assert "its step 'bank' is still running" in caplog.text


def test_what_the_test_handles_shields_nothing(app, broker, effects):
    @app.workflow
    def order():
        go.wait()
        taskq.step("ship", effects.append, "ship")

    handle = order.submit()
    broker.run(app)
    go.send(handle, "now")
    handle.cancel()
    try:
        raise ValueError
    except ValueError:
        broker.run(app)
    assert (state_of(handle), effects) == ("CANCELLED", [])


async def in_task_group(*work):
    async with asyncio.TaskGroup() as group:
        for one in work:
            group.create_task(one)


async def in_anyio(*work):
    async def run(one):
        await one

    async with anyio.create_task_group() as group:
        for one in work:
            group.start_soon(run, one)


async def nested(*work):
    async def inner(one):
        await asyncio.gather(one)

    await asyncio.gather(*map(inner, work))


async def gather_in(join, *work):
    async def inner():
        await asyncio.gather(*work)

    await join(inner())


INNER_GATHERS = [partial(gather_in, in_task_group), partial(gather_in, asyncio.gather)]


@pytest.mark.parametrize("join", [in_task_group, in_anyio, asyncio.gather, nested, *INNER_GATHERS])
@pytest.mark.parametrize("trouble", ["cancel", "error"])
def test_an_undo_comes_after_the_steps_of_other_branches(app, broker, effects, join, trouble):
    is_booking, has_trouble = threading.Event(), threading.Event()

    def book():
        is_booking.set()
        if trouble == "cancel":
            handle.cancel()
        assert has_trouble.wait(30)
        time.sleep(0.02)  # an undo that does not wait comes first
        effects.append("book")

    def fail():
        assert is_booking.wait(30)
        raise taskq.NoRetry

    async def books():
        await taskq.step_async("book", book)
        await taskq.step_async("book more", effects.append, "book more")

    async def other():
        try:
            await (go.wait_async() if trouble == "cancel" else taskq.step_async("fail", fail))
        finally:
            has_trouble.set()

    @app.workflow
    async def trip():
        await taskq.step_async("check", int)
        try:
            await join(books(), other())
        except Exception:
            await taskq.step_async("prepare", asyncio.sleep, 0.02)
            await taskq.step_async("undo", effects.append, "undo")
            if trouble == "cancel":
                await (await undo.submit_async())
            raise

    undo = app.task(name="undo more")(lambda: effects.append("undo more"))
    handle = trip.submit()
    broker.run(app)
    assert effects == ["book", "undo"] + ["undo more"] * (trouble == "cancel")
    assert state_of(handle) == ("CANCELLED" if trouble == "cancel" else "DEAD")


@pytest.mark.parametrize("join", [in_task_group, asyncio.gather])
@pytest.mark.parametrize("room", [1, 3])
def test_no_branch_makes_a_child_behind_the_cancel(app, broker, work, effects, join, room):
    charge = app.task(name="charge")(lambda: effects.append("charge"))

    @app.workflow
    async def order():
        turn = asyncio.Semaphore(room)

        async def one(number):
            async with turn:
                await (await charge.options(step=f"charge {number}").submit_async())

        await go.wait_async()
        with contextlib.suppress(Exception):
            await join(*map(one, range(3)))
        with taskq.shield():
            await taskq.sleep_async("pause", 5)
            return await (await charge.submit_async())

    handle = order.submit()
    work()
    go.send(handle, "now")
    handle.cancel()
    work()
    assert effects == []
    broker.advance(5)
    work()
    assert (state_of(handle), effects) == ("COMPLETED", ["charge"])


@pytest.mark.parametrize("trouble", ["cancel", "error"])
def test_no_retry_of_another_branch_comes_after_the_undo(app, broker, work, effects, trouble):
    def charge():
        effects.append("charge")
        assert len(effects) > 1

    @app.workflow(backoff=10)
    async def order():
        try:
            await asyncio.gather(go.wait_async(timeout=5), taskq.step_async("charge", charge))
        except Exception:
            await taskq.step_async("refund", effects.append, "refund")
            await taskq.sleep_async("pause", 600)
            raise

    handle = order.submit()
    work()
    if trouble == "cancel":
        handle.cancel()
    for secs in (0, 5, 60, 600):
        broker.advance(secs)
        work()
    assert handle.status().finished
    assert effects == ["charge"] * (1 if trouble == "cancel" else 2) + ["refund"]


async def fail_after(secs):
    await asyncio.sleep(secs)
    raise taskq.NoRetry


@pytest.mark.parametrize("join", [in_task_group, in_anyio])
def test_an_error_stops_a_fallback_in_its_task_group(app, work, effects, join):
    async def deliver():
        try:
            await go.wait_async(timeout=0)
        except Exception:  # noqa: BLE001
            await taskq.step_async("find a carrier", asyncio.sleep, 5)
            await taskq.step_async("ship", effects.append, "ship")

    @app.workflow
    async def order():
        await join(deliver(), taskq.step_async("check", fail_after, 0.1))

    handle = order.submit()
    work()
    assert (state_of(handle), effects) == ("DEAD", [])


def test_a_second_failure_does_not_make_the_undo_wait_for_a_paused_step(app, work, effects):
    async def hotel():
        await taskq.step_async("quote", asyncio.sleep, 0.02)
        await taskq.step_async("book", effects.append, "book")

    @app.workflow
    async def trip():
        try:
            await asyncio.gather(hotel(), taskq.step_async("fly", fail_after, 0))
        except taskq.StepFailed:
            await asyncio.gather(taskq.step_async("mail", fail_after, 0.05), return_exceptions=True)
            await taskq.step_async("refund", effects.append, "refund")
            raise

    handle = trip.submit()
    work()
    assert (state_of(handle), effects[-1:]) == ("DEAD", ["refund"])


def test_a_replayed_child_of_a_handler_waits_for_no_younger_step(app, broker, work, effects):
    alert = app.task(name="alert")(lambda: None)

    @app.workflow
    async def order():
        seen = []

        async def quote():
            await taskq.step_async("log in", asyncio.sleep, 0.02)
            await taskq.step_async("quote", asyncio.sleep, 0.02)
            seen.append("quote")

        try:
            await asyncio.gather(quote(), taskq.step_async("check", fail_after, 0))
        except taskq.StepFailed:
            await taskq.step_async("log", int)
            await alert.submit_async()
            seen.append("alert")
        effects.append(seen[0])
        await taskq.sleep_async("pause", 5)

    order.submit()
    work()
    broker.advance(5)
    work()
    assert len(effects) > 1
    assert len(set(effects)) == 1


@pytest.mark.parametrize("has_waited", [True, False])
def test_a_replayed_submit_waits_only_if_the_first_did(app, broker, work, effects, has_waited):
    """In version 0.3.0, no submit waits."""
    alert = app.task(name="alert")(lambda: None)

    @app.workflow
    async def order():
        seen = []

        async def quote():
            await taskq.step_async("quote", asyncio.sleep, 0.05)
            seen.append("quote")

        try:
            await asyncio.gather(quote(), taskq.step_async("check", fail_after, 0))
        except taskq.StepFailed:
            await alert.submit_async()
            seen.append("alert")
        effects.append(seen[0])
        await taskq.sleep_async("pause", 5)

    order.submit()
    with pytest.MonkeyPatch.context() as patch:
        if not has_waited:
            patch.setattr(undoing.Undoing, "give_way", AsyncMock(return_value=False))
        work()
    broker.advance(5)
    work()
    assert len(effects) > 1
    assert len(set(effects)) == 1


def test_a_replay_raises_the_cancel_where_a_paused_submit_got_it(app, broker, effects):
    book, tries = app.task(name="book")(lambda: None), []

    @app.workflow
    async def trip():
        seen, has_failed = [], asyncio.Event()

        def refund():
            tries.append("refund")
            if len(tries) == 1:
                raise ConnectionError

        async def hotel():
            await has_failed.wait()
            try:
                await book.submit_async()
            except taskq.CancelRequested:
                seen.append("cancel")

        try:
            await asyncio.gather(hotel(), taskq.step_async("fly", fail_after, 0))
        except taskq.StepFailed:
            has_failed.set()
            await taskq.step_async("a user cancels", lambda: bool(handle.cancel()))
            await taskq.step_async.options(backoff=60)("refund", refund)
            seen.append("refund")
        effects.append(seen[0])
        with taskq.shield():
            await taskq.sleep_async("pause", 5)

    handle = trip.submit()
    for _ in range(3):
        broker.run(app)
        broker.advance(600)
    assert effects == ["cancel", "cancel"]


@pytest.mark.parametrize("join", [asyncio.gather, in_task_group, in_anyio])
def test_another_error_does_not_drop_a_refund_that_waits_for_a_step(app, broker, effects, join):
    refund = app.task(name="refund")(lambda: effects.append("refund"))

    @app.workflow(max_retries=0)
    async def order():
        is_undoing = asyncio.Event()

        async def pay():
            try:
                await asyncio.gather(
                    taskq.step_async("pack", is_undoing.wait),
                    taskq.step_async("label", fail_after, 0),
                )
            except taskq.StepFailed:
                is_undoing.set()
                await refund.submit_async()

        async def check():
            await is_undoing.wait()
            raise taskq.NoRetry

        await join(pay(), check())

    handle = order.submit()
    broker.run(app)
    assert (state_of(handle), effects) == ("DEAD", ["refund"])


@pytest.mark.parametrize("join", [in_task_group, in_anyio])
def test_every_run_leaves_a_task_group_before_its_thread_ends(app, broker, effects, join):
    stop = threading.Event()

    def charge():
        effects.append(f"stopped: {stop.wait(10)}")

    @app.workflow
    async def order():
        try:
            await join(taskq.step_async("charge", charge), taskq.step_async("check", fail_after, 0))
        except* taskq.StepFailed:
            threading.Timer(0.05, stop.set).start()
            await taskq.step_async("refund", effects.append, "refund")
        await taskq.sleep_async("pause", 5)

    order.submit()
    broker.run(app)
    broker.advance(5)
    broker.run(app)
    assert effects == ["stopped: True", "refund"]


@pytest.mark.parametrize("how", ["child", "gather"])
@pytest.mark.parametrize("end", ["return", "cancel", "cancel and sleep"])
def test_a_refund_that_waits_for_a_step_outlives_its_task(app, broker, effects, how, end):
    refund = app.task(name="refund")(lambda: effects.append("refund"))
    cancelled = []

    @app.workflow(max_retries=0)
    async def order():
        is_undoing, is_late = asyncio.Event(), asyncio.Event()

        async def pay():
            try:
                await asyncio.gather(
                    taskq.step_async("pack", is_late.wait), taskq.step_async("label", fail_after, 0)
                )
            except taskq.StepFailed:
                is_undoing.set()
                if how == "child":
                    await refund.submit_async()
                else:
                    await taskq.gather_async("refunds", [refund.spec()])

        task = asyncio.create_task(pay())
        await is_undoing.wait()
        await taskq.step_async("deadline", int)
        is_late.set()
        if "cancel" in end:
            cancelled.append(task.cancel())
        if "sleep" in end:
            await taskq.sleep_async("pause", 5)

    handle = order.submit()
    broker.run(app)
    broker.advance(5)
    broker.run(app)
    assert (state_of(handle), effects) == ("COMPLETED", ["refund"])
    assert all(cancelled)


def test_a_redrive_repeats_a_step_that_failed_while_a_submit_waited(app, broker):
    fallback, labels = app.task(name="fallback")(lambda: None), []

    @app.workflow(max_retries=0)
    async def order():
        is_waiting, has_label = asyncio.Event(), asyncio.Event()

        async def quote():
            try:
                await asyncio.gather(
                    taskq.step_async("terms", has_label.wait),
                    taskq.step_async("quote", fail_after, 0),
                )
            except taskq.StepFailed:
                is_waiting.set()
                await fallback.submit_async()

        async def label():
            await is_waiting.wait()
            try:
                await taskq.step_async("label", labels.pop)
            finally:
                has_label.set()

        await asyncio.gather(quote(), label())

    handle = order.submit()
    broker.run(app)
    assert state_of(handle) == "DEAD"
    labels.append("label")
    app.client.redrive([handle.id])
    broker.run(app)
    assert state_of(handle) == "COMPLETED"


async def in_body(saga, other):
    async with asyncio.TaskGroup() as group:
        listener = group.create_task(other)
        await saga
        listener.cancel()
        await taskq.step_async("ship", pytest.fail)


async def beside_body(saga, other):
    async with asyncio.TaskGroup() as group:
        group.create_task(saga)
        await other


@pytest.mark.parametrize("join", [in_task_group, asyncio.gather, in_body, beside_body])
def test_a_cancel_in_one_branch_lets_another_finish_its_undo(app, broker, work, effects, join):
    async def saga():
        with taskq.shield():
            await taskq.sleep_async("settle", 60)
            await taskq.step_async("refund", effects.append, "refund")

    @app.workflow
    async def order():
        await join(saga(), go.wait_async())

    handle = cancel_while_suspended(order, work)
    broker.advance(60)
    work()
    assert (state_of(handle), effects) == ("CANCELLED", ["refund"])


@pytest.mark.parametrize("join", [in_task_group, asyncio.gather])
def test_an_error_in_one_branch_lets_another_finish_its_undo(app, broker, work, effects, join):
    tried = set()

    def refund(name):
        if name not in tried:
            tried.add(name)
            raise ConnectionError
        effects.append(name)

    async def leg(name, delay):
        try:
            await go.wait_async(name=name, timeout=5)
        except TimeoutError:
            await taskq.sleep_async(f"both have failed, {name}", 0)
            with taskq.shield():
                await taskq.step_async.options(backoff=delay)(f"refund {name}", refund, name)
                await taskq.step_async(f"mail {name}", effects.append, f"mail {name}")
            raise

    @app.workflow
    async def trip():
        await join(leg("car", 1), leg("hotel", 9))

    handle = trip.submit()
    for secs in (0, 5, 2, 12):
        broker.advance(secs)
        work()
    assert (state_of(handle), effects) == ("DEAD", ["car", "mail car", "hotel", "mail hotel"])


@pytest.mark.parametrize("join", [in_task_group, asyncio.gather])
def test_a_wait_in_the_handler_of_a_time_out_does_not_hold_the_cancel(app, broker, work, join):
    async def approval(name):
        try:
            await go.wait_async(name=name, timeout=5)
        except TimeoutError:
            await go.wait_async(name=f"{name} again")

    @app.workflow
    async def order():
        await join(approval("a"), approval("b"))

    assert state_of(time_out_and_cancel(order, broker, work)) == "CANCELLED"


@pytest.mark.parametrize("other", ["background", "member"])
def test_an_undo_does_not_wait_longer_than_it_can_afford(app, broker, effects, other):
    ends = threading.Event()

    @app.workflow(max_retries=0)
    async def order():
        work = [taskq.step_async("book", lambda: 1 / 0)]
        if other == "member":
            work.append(taskq.step_async("slow", ends.wait))
        else:
            syncing = taskq.step_async.options(max_retries=9, backoff=600)("sync", lambda: 1 / 0)
            effects.append(asyncio.create_task(syncing).done())
        try:
            await asyncio.gather(*work)
        except taskq.StepFailed:
            await asyncio.wait_for(taskq.step_async("refund", ends.set), 3)

    handle = order.submit()
    broker.run(app)
    assert (state_of(handle), ends.is_set()) == ("COMPLETED", True)


@pytest.mark.parametrize("how", ["cancel", "step"])
def test_a_handler_may_stop_the_other_steps(app, broker, monkeypatch, caplog, how):
    if how == "step":
        monkeypatch.setattr(undoing, "OVERTAKE_SECS", 0)

    @app.workflow(max_retries=0)
    async def job():
        stop = asyncio.Event()

        async def fail():
            await asyncio.sleep(0.01)
            raise ValueError

        async def abort():
            stop.set()

        alive = asyncio.create_task(taskq.step_async("keep alive", stop.wait))
        try:
            await asyncio.gather(alive, taskq.step_async("convert", fail))
        except taskq.StepFailed:
            if how == "cancel":
                alive.cancel()
            await taskq.step_async("abort", abort)

    handle = job.submit()
    broker.run(app)
    assert state_of(handle) == "COMPLETED"
    assert ("is still running" in caplog.text) == (how == "step")


def test_a_replay_raises_the_cancel_after_the_same_results(app, broker):
    seen = []

    @app.workflow
    async def order():
        payments, has_paid = [], asyncio.Event()

        async def pay():
            payments.append(await taskq.step_async("charge", lambda: handle.cancel() and "payment"))
            has_paid.set()

        async def reserve():
            await has_paid.wait()
            raise ConnectionError

        try:
            await in_task_group(taskq.step_async("reserve", reserve), pay())
        except* Exception:
            seen.append(payments)
            await taskq.sleep_async("pause", 5)
            raise

    handle = order.submit()
    broker.run(app)
    broker.advance(5)
    broker.run(app)
    assert (state_of(handle), seen) == ("CANCELLED", [["payment"]] * 2)


def test_an_undo_waits_for_a_step_that_was_called_but_has_not_begun(app, work, effects):
    async def check():
        raise ValueError

    @app.workflow(max_retries=0)
    async def order():
        try:
            await asyncio.gather(
                taskq.step_async("check", check),
                taskq.step_async("charge", effects.append, "charge"),
            )
        except taskq.StepFailed:
            await taskq.step_async("refund", effects.append, "refund")
        await go.wait_async()

    order.submit()
    work()
    assert effects == ["charge", "refund"]


@pytest.mark.parametrize("other", ["fallback", "same shield", "background"])
def test_a_long_wait_of_one_branch_does_not_hold_up_the_others(app, broker, work, effects, other):
    review = app.task(name="review")(lambda: None)

    async def fail(name):
        await taskq.step_async(name, lambda: 1 / 0)

    async def check():
        try:
            await asyncio.gather(fail("check"))
        except taskq.StepFailed:
            await (await review.options(delay=600).submit_async())

    async def later(then, *args):
        await taskq.sleep_async("later", 5)
        await then(*args)

    @app.workflow(max_retries=0)
    async def order():
        with contextlib.suppress(taskq.StepFailed):
            if other == "fallback":
                await asyncio.gather(check(), later(fail, "reserve"))
            elif other == "same shield":
                with taskq.shield():
                    await asyncio.gather(go.wait_async(), fail("ask"))
            else:
                keeper = asyncio.create_task(later(taskq.step_async, "on", effects.append, "on"))
                await check()
                keeper.cancel()
        await taskq.step_async("go on", effects.append, "on")

    order.submit()
    work()
    broker.advance(5)
    work()
    assert effects == ["on"]


def test_a_cancel_during_a_first_step_that_fails_runs_the_undo(app, broker, work, effects):
    @app.workflow
    def order():
        try:
            taskq.step("charge", lambda: handle.cancel() and 1 / 0)
        except taskq.CancelRequested:
            taskq.step("refund", effects.append, "refund")
            raise

    handle = order.submit()
    work()
    broker.advance(60)
    work()
    assert (state_of(handle), effects) == ("CANCELLED", ["refund"])


def test_a_shielded_listener_leaves_the_cancel_to_the_main_task(app, work):
    @app.workflow
    async def order():
        with taskq.shield():
            listener = asyncio.create_task(listen())
        await asyncio.gather(go.wait_async())
        listener.cancel()

    assert state_of(cancel_while_suspended(order, work)) == "CANCELLED"


@pytest.mark.parametrize("join", ["race", "gather", "group"])
def test_a_shielded_listener_that_is_awaited_does_not_hold_the_cancel(app, work, join):
    @app.workflow
    async def order():
        async with asyncio.TaskGroup() as group:
            with taskq.shield():
                listener = (group if join == "group" else asyncio).create_task(moved.wait_async())
            tasks = [listener, asyncio.create_task(go.wait_async())]
            if join == "race":
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            await asyncio.gather(*tasks)

    assert state_of(cancel_while_suspended(order, work)) == "CANCELLED"


@pytest.mark.parametrize("join", ["gather", "as_completed"])
def test_a_shielded_task_that_awaits_a_child_is_no_listener(app, broker, work, effects, join):
    clear = app.task(name="clear")(lambda: None)

    async def transfer():
        await (await clear.options(delay=5).submit_async())
        await taskq.step_async("credit", effects.append, "credit")

    @app.workflow
    async def order():
        with taskq.shield():
            task = asyncio.create_task(transfer())
        try:
            if join == "as_completed":
                await next(asyncio.as_completed([task]))
            await asyncio.gather(task, go.wait_async())
        except taskq.CancelRequested:
            await taskq.step_async("refund", effects.append, "refund")
            raise

    handle = cancel_while_suspended(order, work)
    broker.advance(5)
    work()
    assert (state_of(handle), effects) == ("CANCELLED", ["credit", "refund"])


@pytest.mark.parametrize("in_branch", [False, True])
def test_a_wait_for_the_event_of_a_shielded_listener_hears_a_cancel(
    app, broker, work, effects, in_branch
):
    @app.workflow
    async def order():
        async def listen():
            await go.wait_async()
            approved.set()

        approved = asyncio.Event()
        with taskq.shield():
            listener = asyncio.create_task(listen())
        try:
            await (asyncio.gather(listener, approved.wait()) if in_branch else approved.wait())
        except taskq.CancelRequested:
            await taskq.sleep_async("settle", 5)
            await taskq.step_async("refund", effects.append, "refund")
            raise
        await listener
        await taskq.step_async("ship", effects.append, "ship")

    handle = cancel_while_suspended(order, work)
    go.send(handle, "too late")
    broker.advance(5)
    work()
    assert (state_of(handle), effects) == ("CANCELLED", ["refund"])


@pytest.mark.parametrize("secs", [0, 6])
def test_an_undo_may_race_a_child_workflow(app, broker, work, effects, secs):
    by_hand = app.workflow(name="by hand")(lambda: go.wait())  # noqa: PLW0108

    async def take_back():
        await (await by_hand.submit_async())

    @app.workflow
    async def order():
        try:
            await go.wait_async(timeout=5)
        except Exception:
            tasks = map(asyncio.create_task, [take_back(), taskq.sleep_async("deadline", 9)])
            await asyncio.wait([*tasks], return_when=asyncio.FIRST_COMPLETED)
            await taskq.step_async("refund", effects.append, "refund")
            raise

    handle = order.submit()
    work()
    broker.advance(secs)
    handle.cancel()
    work()
    broker.advance(9)
    work()
    assert (state_of(handle), effects) == ("CANCELLED", ["refund"])


def test_a_race_of_events_hears_the_cancel_that_ended_their_listener(app, work, quick_looks):
    @app.workflow
    async def order():
        listener = asyncio.create_task(go.wait_async())
        await asyncio.wait([asyncio.create_task(asyncio.Event().wait())])
        await listener

    assert state_of(cancel_while_suspended(order, work)) == "CANCELLED"


def test_an_undo_may_ignore_the_errors_of_its_child(app, broker, work, effects):
    refund = app.task(name="refund")(lambda: effects.append("refund"))

    @app.workflow
    def order():
        try:
            go.wait(timeout=5)
        except TimeoutError:
            try:
                refund.submit().result()
            except Exception:  # noqa: BLE001
                effects.append("error")
            raise

    handle = time_out_and_cancel(order, broker, work)
    assert (state_of(handle), effects) == ("CANCELLED", ["refund"])


def test_a_restart_hears_a_cancel_that_has_passed_a_shield(app, broker, work, effects):
    @app.workflow
    def subscription(month):
        with taskq.shield():
            taskq.step("charge", effects.append, month)
            taskq.sleep("settle", 60)
        taskq.restart(month + 1)

    handle = subscription.submit(1)
    work()
    handle.cancel()
    broker.advance(60)
    work()
    assert (state_of(handle), effects) == ("CANCELLED", [1])


def test_a_cancel_during_the_retry_of_a_first_step_runs_the_undo(app, work, effects):
    @app.workflow
    def order(divisor):
        try:
            taskq.step("charge", lambda: 1 / divisor)
        except taskq.CancelRequested:
            taskq.step("refund", effects.append, "refund")
            raise

    handle = order.submit(0)
    work()
    handle.cancel()
    work()
    assert (state_of(handle), effects) == ("CANCELLED", ["refund"])


def test_a_handler_may_wait_for_an_earlier_child_that_needs_the_rest(app, work):
    shipment = app.workflow(name="shipment")(lambda: go.wait())  # noqa: PLW0108

    async def pack(shipping):
        await taskq.step_async("pick", asyncio.sleep, 0.05)
        await go.send_async(shipping, "parcel")

    @app.workflow(max_retries=0)
    async def order():
        shipping = await shipment.submit_async()
        try:
            await asyncio.gather(taskq.step_async("mail", lambda: 1 / 0), pack(shipping))
        except taskq.StepFailed:
            return await shipping

    handle = order.submit()
    work()
    assert handle.result(0) == "parcel"


def test_a_handler_may_wait_for_the_rest_of_its_gather(app, work, effects):
    async def books():
        await go.wait_async()
        await taskq.step_async("book", effects.append, "book")

    @app.workflow(max_retries=0)
    async def trip():
        tasks = [asyncio.create_task(books()), taskq.step_async("fail", lambda: 1 / 0)]
        try:
            await asyncio.gather(*tasks)
        except taskq.StepFailed:
            await tasks[0]

    handle = trip.submit()
    work()
    go.send(handle, "now")
    work()
    assert (state_of(handle), effects) == ("COMPLETED", ["book"])


def test_an_undo_comes_after_a_child_that_still_runs(app, broker, work, effects):
    @app.workflow
    def order():
        try:
            app.by_name("charge").options(queue="bank").submit().result()
        except taskq.CancelRequested:
            taskq.step("refund", effects.append, "refund")
            raise

    handle = order.submit()
    work()
    bank = broker.client().worker()
    (charge,) = bank.claim(["bank"])
    handle.cancel()
    work()
    assert effects == []
    assert "its cancelled children to stop" in handle.status().waits.text
    bank.complete(charge)
    work()
    assert (state_of(handle), effects) == ("CANCELLED", ["refund"])


def test_a_step_of_a_lost_run_ends_before_the_cancel(app, broker, effects):
    @app.workflow
    def order():
        go.wait()
        payment = taskq.step("charge", lambda: "payment")
        try:
            taskq.step("ship", effects.append, "ship")
        except taskq.CancelRequested:
            taskq.step("refund", effects.append, payment)
            raise

    handle = order.submit()
    broker.run(app)
    go.send(handle, "now")
    assert broker.client().worker().claim(["default"], lease=5)  # it charges, and is never heard of
    handle.cancel()
    broker.advance(60)
    broker.run(app)
    assert (state_of(handle), effects) == ("CANCELLED", ["payment"])


# --- W2 -------------------------------------------------------------------------------------------


async def listen(name="move"):
    await moved.wait_async(name=name)


async def wrapping():
    try:
        await listen()
    except taskq.CancelRequested as error:
        raise ValueError from error


@pytest.mark.parametrize("background", [listen, wrapping, lambda: in_task_group(listen())])
def test_a_cancel_that_a_background_task_loses_reaches_the_main_one(app, broker, work, background):
    places = []

    @app.workflow
    async def order():
        others = [asyncio.create_task(one) for one in (background(), listen("further"))]
        await taskq.step_async("reserve", int)
        try:
            await go.wait_async()
        except taskq.CancelRequested:
            places.append([one.done() for one in others])
            with taskq.shield():
                await taskq.sleep_async("undo", 5)
            raise

    handle = cancel_while_suspended(order, work)
    go.send(handle, "too late")
    broker.advance(5)
    work()
    assert state_of(handle) == "CANCELLED"
    assert sum(places[0]) == 1
    assert places == [places[0]] * 2


@pytest.mark.parametrize("then", ["step", "return", "restart", "event"])
def test_return_exceptions_does_not_swallow_a_cancel(app, work, effects, then, quick_looks):
    @app.workflow
    async def order():
        await asyncio.gather(listen("a"), listen("b"), return_exceptions=True)
        if then == "step":
            await taskq.step_async("ship", effects.append, "ship")
        elif then == "restart":
            taskq.restart()
        elif then == "event":
            await asyncio.Event().wait()

    assert (state_of(cancel_while_suspended(order, work)), effects) == ("CANCELLED", [])


async def by_gather(*work):
    return await asyncio.gather(*work, return_exceptions=True)


async def by_gather_in_time(*work):
    return await asyncio.wait_for(asyncio.gather(*work, return_exceptions=True), 600)


async def by_wait(*work):
    done, _ = await asyncio.wait(map(asyncio.create_task, work))
    return [task.exception() for task in done]


@pytest.mark.parametrize("collect", [by_gather, by_gather_in_time, by_wait])
@pytest.mark.parametrize("is_background", [False, True])
def test_code_that_takes_the_cancel_as_a_result_may_undo(
    app, broker, work, effects, collect, is_background
):
    async def saga():
        errors = await collect(*map(listen, "abc"))
        with taskq.shield():
            await taskq.sleep_async("settle", 5)
            await taskq.step_async("refund", effects.append, "refund")
        raise errors[0]

    @app.workflow
    async def order():
        await (asyncio.wait([asyncio.create_task(saga())]) if is_background else saga())
        await taskq.step_async("ship", effects.append, "ship")

    handle = cancel_while_suspended(order, work)
    broker.advance(5)
    work()
    assert (state_of(handle), effects) == ("CANCELLED", ["refund"])


@pytest.mark.parametrize("which", [0, 1, 2])
def test_a_returned_cancel_that_the_code_raises_and_catches_is_over(app, work, effects, which):
    @app.workflow
    async def order():
        results = await asyncio.gather(*map(listen, "abc"), return_exceptions=True)
        with contextlib.suppress(taskq.CancelRequested):
            raise results[which]
        with taskq.shield():
            await taskq.step_async("refund", effects.append, "refund")

    assert (state_of(cancel_while_suspended(order, work)), effects) == ("COMPLETED", ["refund"])


def test_a_lost_cancel_does_not_hide_a_stored_error(app, broker, work):
    ship = app.task(name="ship", queue="ship", max_retries=0)(lambda: None)

    @app.workflow(max_retries=0)
    async def order():
        turn = asyncio.Semaphore(1)

        async def parcel(name):
            async with turn:
                await (await ship.options(step=name, delay=1).submit_async())

        await asyncio.gather(*map(parcel, "abc"))

    handle = order.submit()
    work()
    broker.advance(1)
    carrier = app.client.worker()
    carrier.register()
    carrier.fail(*carrier.claim(["ship"]), "no carrier")
    handle.cancel()
    work()
    assert "no carrier" in error_of(handle)


@pytest.mark.parametrize("how", ["step", "own"])
def test_a_lost_cancel_does_not_hide_a_later_error(app, work, how):
    def ship():
        app.client.cancel(taskq.current_task().id)
        raise OSError("no carrier")

    @app.workflow(max_retries=0)
    async def order():
        shipment = taskq.step_async("ship", ship)
        _, error = await asyncio.gather(listen(), shipment, return_exceptions=True)
        raise error if how == "step" else RuntimeError(str(error))

    handle = order.submit()
    work()
    assert "no carrier" in error_of(handle)


def test_a_cancel_during_the_last_step_comes_too_late_beside_a_listener_too(app, work):
    @app.workflow
    async def order():
        listener = asyncio.create_task(listen())
        await taskq.step_async("charge", int)
        await taskq.step_async("ship", lambda: handle.cancel() and None)
        listener.cancel()

    handle = order.submit()
    work()
    assert state_of(handle) == "COMPLETED"


def test_a_callback_that_logs_the_cancel_does_not_swallow_it(app, work):
    def log_failure(task):
        with contextlib.suppress(BaseException):
            task.result()

    @app.workflow
    async def order():
        asyncio.create_task(listen()).add_done_callback(log_failure)
        await taskq.step_async("confirm", int)
        await go.wait_async()

    assert state_of(cancel_while_suspended(order, work)) == "CANCELLED"


def test_a_branch_that_undoes_is_not_cut_off(app, broker, work, effects):
    async def branch():
        try:
            await listen()
        except taskq.CancelRequested:
            await taskq.sleep_async("pause", 5)
            await taskq.step_async("undo", effects.append, "undo")
            raise

    @app.workflow
    async def order():
        listener = asyncio.create_task(branch())
        await taskq.step_async("reserve", int)
        await go.wait_async()
        listener.cancel()

    handle = cancel_while_suspended(order, work)
    broker.advance(5)
    work()
    assert (state_of(handle), effects) == ("CANCELLED", ["undo"])


@pytest.mark.parametrize("join", [in_task_group, in_anyio, asyncio.gather, asyncio.create_task])
def test_a_main_task_that_swallows_a_cancel_is_stopped(app, work, effects, join):
    @app.workflow
    async def order():
        with contextlib.suppress(Exception):
            await join(listen())
        await taskq.step_async("ship", effects.append, "ship")

    assert "'ship'" in error_of(cancel_while_suspended(order, work))
    assert effects == []


def test_a_wait_outside_of_taskq_hears_a_cancel(app, broker, effects, quick_looks):
    @app.workflow
    async def drip():
        await asyncio.sleep(0.1)  # a replay passes it
        await taskq.step_async("welcome", effects.append, "welcome")
        asyncio.get_running_loop().run_in_executor(None, handle.cancel)
        try:
            await asyncio.sleep(600)
        except taskq.CancelRequested:
            await taskq.sleep_async("pause", 5)
            await taskq.step_async("goodbye", effects.append, "goodbye")
            raise

    handle = drip.submit()
    broker.run(app)
    broker.advance(5)
    broker.run(app)
    assert (state_of(handle), effects) == ("CANCELLED", ["welcome", "goodbye"])


def test_a_plain_function_that_has_waited_asks_before_its_next_step(
    app, broker, effects, monkeypatch
):
    monkeypatch.setattr("taskq.workflows.runs.persistence.reader._FRESH_SECS", 0)

    @app.workflow
    def drip():
        taskq.step("welcome", int)
        handle.cancel()
        taskq.step("offer", effects.append, "offer")

    handle = drip.submit()
    broker.run(app)
    assert (state_of(handle), effects) == ("CANCELLED", [])
