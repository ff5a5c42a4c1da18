"""Each step gets its own result, however branches take turns."""

import asyncio

import taskq
from tests.integration.workflows.conftest import error_of
from tests.integration.workflows.pitfalls.conftest import go


def test_branches_that_start_in_another_order_get_their_own_results(app, work):
    names, calls = ["a", "b", "c"], []

    async def call(name):
        calls.append(name)
        return name.upper()

    @app.workflow
    async def parallel():
        names.reverse()  # in every run
        values = await asyncio.gather(*(taskq.step_async(one, call, one) for one in names))
        await go.wait_async()
        return dict(zip(names, values, strict=True))

    handle = parallel.submit()
    work()
    go.send(handle)
    work()
    assert handle.result(0) == {"a": "A", "b": "B", "c": "C"}
    assert sorted(calls) == ["a", "b", "c"]


def test_a_name_that_is_used_twice_has_both_effects(app, work):
    sent = []

    @app.workflow
    def mail_all():
        for user in ("ann", "bob"):
            taskq.step("mail", sent.append, user)

    handle = mail_all.submit()
    work()
    handle.result(0)
    assert sent == ["ann", "bob"]


def test_parallel_approvals_get_their_own_answers(app, work):
    legal, budget = taskq.Signal("legal", str), taskq.Signal("budget", str)

    @app.workflow
    async def apart():
        return await asyncio.gather(legal.wait_async(), budget.wait_async())

    @app.workflow
    async def twice():
        return await asyncio.gather(legal.wait_async(), legal.wait_async())

    handle, both = apart.submit(), twice.submit()
    for signal, answer in (budget, "too dear"), (legal, "allowed"):
        work()
        signal.send(handle, answer)
        legal.send(both, answer)
    work()
    assert handle.result(0) == ["allowed", "too dear"]
    assert both.result(0) == ["too dear", "allowed"]


def test_every_run_sees_the_same_branch_end_first(app, broker, echo, work):
    winners, orders = [], []

    @app.workflow
    async def race():
        slow = await echo.options(step="slow", delay=20).submit_async("slow")
        fast = await echo.options(step="fast", delay=10).submit_async("fast")
        winners.append(await (await taskq.first_async("race", slow, fast)))
        order = []

        async def note(handle):
            order.append(await handle)

        await asyncio.gather(note(slow), note(fast))
        orders.append(order)
        await go.wait_async()

    handle = race.submit()
    for _ in range(3):
        work()
        broker.advance(10)
    go.send(handle)
    work()
    assert handle.result(0) is None
    assert winners == ["fast"] * 3
    assert orders == [["fast", "slow"]] * 2


def test_a_step_inside_a_step_is_refused_and_a_submit_makes_no_child(app, echo, work):
    submitted = []

    @app.workflow
    def nested():
        taskq.step("submit", lambda: submitted.append(echo.submit(1)))
        taskq.step("outer", lambda: taskq.step("inner", int))

    handle = nested.submit()
    work()
    assert "cannot be called inside the step 'outer'" in error_of(handle)
    assert [one.status().parent for one in submitted] == [None]
