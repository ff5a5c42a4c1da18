"""An exception group is retried like its member that allows the least."""

import asyncio

import pytest

import taskq
from tests.integration.workflows.conftest import state_of

# The error, the options that judge it, and the last state and number of calls. Five calls fail.
CASES = {
    "NoRetry": (taskq.NoRetry, {}, "DEAD", 1),
    "give_up_on": (PermissionError, {"give_up_on": PermissionError}, "DEAD", 1),
    "retry_on": (ConnectionError, {"retry_on": ConnectionError}, "DEAD", 3),
    "not in retry_on": (KeyError, {"retry_on": ConnectionError}, "DEAD", 1),
    "free Retry": (lambda: taskq.Retry(after=30), {}, "COMPLETED", 6),
    "counted Retry": (lambda: taskq.Retry(after=30, counts=True), {}, "DEAD", 3),
}


def failing_in_groups(make_error, calls):
    """Returns a coroutine function whose first five calls fail inside two nested task groups."""

    async def call():
        calls.append("call")
        if len(calls) <= 5:
            raise make_error()

    async def in_group(function):
        async with asyncio.TaskGroup() as group:
            group.create_task(function())

    async def work():
        await in_group(lambda: in_group(call))

    return work


def run_through_retries(broker, app):
    for _ in range(6):
        broker.run(app)
        broker.advance(60)


@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize(
    "kind", ["task", "batch", "workflow with undo", "step", "async step", "step with options"]
)
def test_an_error_in_task_groups_is_retried_like_the_bare_error(app, broker, kind, case):
    make_error, options, state, call_count = CASES[case]
    calls = []
    work = failing_in_groups(make_error, calls)
    release = app.task(name="release")(lambda: None)

    async def batch(_numbers):
        await work()

    async def with_undo():
        taskq.undo(release.spec())
        await work()

    def with_step():
        taskq.step("work", lambda: asyncio.run(work()))

    async def with_async_step():
        await taskq.step_async("work", work)

    async def with_step_options():
        await taskq.step_async.options(max_retries=2, **options)("work", work)

    if kind == "task":
        handle = app.task(name="job", max_retries=2, **options)(work).submit()
    elif kind == "batch":
        handle = app.task(name="job", max_retries=2, batch=2, **options)(batch).submit(1)
    elif kind == "step with options":
        handle = app.workflow(name="job", max_retries=0)(with_step_options).submit()
    else:
        functions = {"step": with_step, "async step": with_async_step}
        function = functions.get(kind, with_undo)
        handle = app.workflow(name="job", max_retries=2, **options)(function).submit()
    run_through_retries(broker, app)
    assert state_of(handle) == state
    assert len(calls) == call_count


def test_a_step_with_timers_waits_for_the_delay_in_a_group(app, broker):
    calls = []
    work = failing_in_groups(lambda: taskq.Retry(after=600, counts=True), calls)

    @app.workflow
    async def job():
        await taskq.step_async.options(max_retries=1)("work", work)

    job.submit()
    broker.run(app)
    broker.advance(590)
    broker.run(app)
    assert len(calls) == 1
    broker.advance(20)
    broker.run(app)
    assert len(calls) == 2


def test_a_step_retries_by_its_own_retry_on_although_the_workflow_would_not(app, broker):
    calls = []
    work = failing_in_groups(ConnectionError, calls)

    @app.workflow(max_retries=2, retry_on=KeyError)
    async def job():
        try:
            await taskq.step_async.options(retry_on=ConnectionError)("work", work)
        except taskq.StepFailed:
            return "gave up"

    handle = job.submit()
    run_through_retries(broker, app)
    assert handle.result(timeout=0) == "gave up"
    assert len(calls) == 3


@pytest.mark.parametrize(("error", "end"), [(TimeoutError, "DEAD:"), (OSError, "DEAD: refund")])
def test_a_timeout_in_a_group_leaves_a_commit_in_doubt(scene, error, end):
    async def order():
        taskq.undo(scene.task.spec("refund"))
        with taskq.commit():
            await taskq.step_async("ship", failing_in_groups(error, calls=[]))

    assert scene.start(order) == end
