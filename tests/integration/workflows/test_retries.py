"""Attempts belong to a step, and nothing waits for ever on a guess (W5)."""

import asyncio
import time
from collections import Counter
from itertools import pairwise

import pytest

import taskq
from tests.integration.workflows.conftest import error_of, state_of

go = taskq.Signal("go", str)


def failing(tries, name, count=99):
    tries[name] += 1
    if tries[name] <= count:
        raise ConnectionError(f"no {name}")
    return name


def test_other_steps_do_not_give_a_step_its_retries_back(app, broker, work):
    tries, room = Counter(), asyncio.Semaphore

    @app.workflow(max_retries=2, backoff=1)
    async def notify():
        turn = room(2)

        async def one(number):
            async with turn:
                await taskq.step_async(
                    f"call {number}", failing, tries, number, 0 if number else 99
                )

        return [
            one is None for one in await asyncio.gather(*map(one, range(9)), return_exceptions=True)
        ]

    handle = notify.submit()
    work()
    assert (state_of(handle), tries) == ("RETRYING", Counter(range(9)))
    for _ in range(2):
        broker.advance(3)
        work()
    assert (handle.result(0), tries[0]) == ([False] + [True] * 8, 3)


def test_other_branches_go_on_during_a_backoff(app, broker):
    tries, failures = Counter(), []
    app.on_failure(lambda task, error: failures.append((str(error), task.is_last_try)))

    async def listen():
        await taskq.step_async("answer", failing, tries, await go.wait_async(), 0)

    @app.workflow(backoff=60)
    async def order():
        await asyncio.gather(taskq.step_async("charge", failing, tries, "charge", 1), listen())

    handle = order.submit()
    broker.run(app)
    go.send(handle, "answer")
    broker.run(app)
    status = handle.status()
    assert (status.state.name, tries) == ("RETRYING", {"charge": 1, "answer": 1})
    assert ["no charge" in one.error for one in status.attempts] == [True]
    assert failures == [("no charge", False)]
    broker.advance(80)
    broker.run(app)
    assert state_of(handle) == "COMPLETED"


@pytest.mark.parametrize("is_async", [False, True])
def test_a_step_has_options_of_its_own(app, broker, work, is_async):
    times, last = [], []
    options = {"max_retries": 3, "backoff": 10, "backoff_max": 20}

    def charge():
        times.append(broker.elapsed)
        last.append(taskq.current_task().is_last_try)
        raise ConnectionError

    async def order_async():
        await taskq.step_async.options(**options)("charge", charge)

    order = order_async if is_async else lambda: taskq.step.options(**options)("charge", charge)
    handle = app.workflow(max_retries=0)(order).submit()
    for _ in range(60):
        work()
        assert state_of(handle) == ("RETRYING" if len(times) < 4 else "DEAD")
        broker.advance(1)
    gaps = [late - early for early, late in pairwise(times)]
    assert gaps == [pytest.approx(10, abs=2), pytest.approx(18, abs=2), pytest.approx(18, abs=2)]
    assert last == [False, False, False, True]
    app.client.redrive([handle.id])
    work()
    assert (state_of(handle), last[4:]) == ("RETRYING", [False])


def test_options_say_what_is_retried(app, work):
    tries = Counter()
    patient = taskq.step.options(backoff=0, max_retries=2)

    @app.workflow(give_up_on=ConnectionError)
    def order():
        for name, step in {
            "as the workflow": patient,
            "own": patient.options(give_up_on=()),
            "others": patient.options(give_up_on=(), retry_on=KeyError),
        }.items():
            with pytest.raises(taskq.StepFailed):
                step(name, failing, tries, name)

    handle = order.submit()
    work()
    assert (state_of(handle), tries) == ("COMPLETED", {"as the workflow": 1, "own": 3, "others": 1})


@pytest.mark.parametrize("kind", ["plain", "thread", "coroutine"])
def test_a_time_out_ends_an_attempt_when_its_function_ends(app, broker, kind):
    events = []

    def spin():
        try:
            while True:
                time.sleep(0.001)
        finally:
            events.append("ended")

    async def hang():
        try:
            await asyncio.sleep(600)
        finally:
            events.append("ended")

    async def order_async():
        await taskq.step_async.options(**options)("slow", spin if kind == "thread" else hang)

    options = {"timeout": 0.02, "max_retries": 1, "backoff": 0}
    order = order_async if kind != "plain" else lambda: taskq.step.options(**options)("slow", spin)
    handle = app.workflow(order).submit()
    broker.run(app)
    assert "step 'slow' failed with SoftTimeout" in error_of(handle)
    assert events == ["ended", "ended"]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"max_retries": -1}, "max_retries: must not be negative"),
        ({"max_retries": "3"}, "max_retries: must be an integer"),
        ({"timeout": "soon"}, "timeout: "),
        ({"give_up_on": "Declined"}, "give_up_on: must be exception classes"),
        ({"retries": 3}, "write max_retries"),
    ],
)
def test_invalid_options_are_named(options, text):
    with pytest.raises((TypeError, ValueError), match=text):
        taskq.step.options(**options)


def test_a_cancel_ends_a_backoff(app, broker, work):
    tries = Counter()
    handle = app.workflow(lambda: taskq.step.options(backoff=60)("a", failing, tries, "a")).submit()
    work()
    handle.cancel()
    work()
    assert (state_of(handle), tries) == ("CANCELLED", {"a": 1})


def test_a_run_behind_a_shared_lock_wakes_less_and_less_often(app, broker):
    class Mailer:
        slots = asyncio.Semaphore(0)

    runs, sent = [], []

    async def ask():
        async with Mailer.slots:
            await taskq.step_async("ask", sent.append, "ask")

    @app.workflow
    async def order():
        runs.append(broker.elapsed)
        await asyncio.gather(ask(), go.wait_async())

    order.submit()
    for second in range(16):
        if second == 10:
            Mailer.slots.release()
        broker.run(app)
        broker.advance(1)
    assert (runs, sent) == ([0, 1, 3, 7, 15], ["ask"])


@pytest.mark.lengthy
@pytest.mark.parametrize("has_steps", [False, True])
def test_children_share_their_wakes(app, broker, has_steps):
    echo, runs = app.task(name="echo")(lambda number: number), Counter()

    async def one(number):
        found = await (await echo.options(step=f"echo {number}").submit_async(number))
        return await taskq.step_async(f"keep {number}", int, found) if has_steps else found

    @app.workflow
    async def fan_out(count):
        runs[count] += 1
        return sum(await asyncio.gather(*map(one, range(count))))

    handle = fan_out.submit(200)
    broker.run(app)
    assert handle.result(0) == sum(range(200))
    assert runs[200] <= 6
