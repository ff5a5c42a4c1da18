"""A workflow that is called runs its steps and children in place, without a cluster."""

# ruff: noqa: PLW0108

import asyncio
from datetime import date

import pytest

import taskq

app = taskq.App("taskq://127.0.0.1:1")  # never connected to
approved = taskq.Signal("approved", str)


@app.task
def day(number: int) -> date:
    return date(2031, 1, number)


@app.task
async def double(number: int) -> int:
    return 2 * number


@app.workflow
def inner(number: int, count: int = 0) -> int:
    taskq.sleep("nap", 86_400)
    if count < 2:
        taskq.restart(number, count + 1)
    return double.submit(number).result() + count


def test_steps_children_and_time_outs() -> None:
    events = []

    @app.workflow
    def order():
        try:
            key = taskq.step("key", lambda: taskq.current_task().step_key)
            with pytest.raises(TimeoutError):
                approved.wait(timeout=3600)
            with pytest.raises(taskq.StepFailed, match="ZeroDivisionError"):
                taskq.step("divide", lambda: events.append("divide") or 1 / 0)
            with pytest.raises(taskq.TaskFailed, match="ValueError: day"):
                day.submit(99).result()
            return key, inner.submit(4).result(), taskq.gather("days", map(day.spec, (1, 2)))
        finally:
            events.append("finally")

    key, *rest = order()
    assert rest == [10, [date(2031, 1, 1), date(2031, 1, 2)]]
    assert events == ["divide", "finally"]
    assert order()[0] != key


async def test_a_coroutine() -> None:
    @app.workflow
    async def both():
        woken = []

        async def nap(secs):
            await taskq.sleep_async(f"nap {secs}", secs)
            woken.append(secs)

        await asyncio.gather(nap(9), nap(3))
        return woken, await double.submit(1), await (await inner.submit_async(1))

    assert await both() == ([3, 9], 2, 4)


def test_a_signal_cannot_come() -> None:
    with pytest.raises(RuntimeError, match='waits for the signal "approved", which a direct call'):
        app.workflow(name="waits")(lambda: approved.wait())()


def test_in_another_workflow_the_steps_are_the_callers() -> None:
    part = app.workflow(name="part")(lambda text: taskq.step("a", int, text))
    with pytest.raises(taskq.StepFailed, match="'a #2'"):
        app.workflow(name="whole")(lambda: [part("1"), part("one")])()
