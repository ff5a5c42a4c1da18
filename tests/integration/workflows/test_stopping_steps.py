"""A rollback tells the running steps to stop, through `is_cancelled`."""

import asyncio
import threading
import time

import pytest

import taskq
from tests.integration.workflows.conftest import error_of, state_of

# How long a step works if nobody tells it to stop, in tests that expect it to be told.
LONG_SECS = 10.0
# The same, in tests that expect it to finish.
SHORT_SECS = 0.3


class Copy:
    """A long step that checks `is_cancelled`, and a step that fails while it runs."""

    def __init__(self, app):
        self.events = []
        self.secs = LONG_SECS
        self.has_begun = threading.Event()
        self.release = app.task(name="release")(lambda: self.events.append("released"))

    def _pauses(self):
        self.has_begun.set()
        deadline = time.monotonic() + self.secs
        while time.monotonic() < deadline:
            if taskq.current_task().is_cancelled:
                self.events.append("stopped")
                raise RuntimeError("stopped half-way")
            yield 0.005
        self.events.append("copied")

    def in_thread(self):
        for secs in self._pauses():
            time.sleep(secs)

    async def in_coroutine(self):
        for secs in self._pauses():
            await asyncio.sleep(secs)

    async def in_its_own_thread(self):
        await asyncio.to_thread(self.in_thread)

    def refuse(self):
        self.has_begun.wait(LONG_SECS)
        raise taskq.NoRetry("the licence has ended")

    async def until_begun(self):
        await taskq.step_async("watch", self.has_begun.wait, LONG_SECS)


@pytest.fixture
def copy(app):
    return Copy(app)


async def fail_in_gather(copy, step):
    await asyncio.gather(step, taskq.step_async("verify", copy.refuse))


async def fail_in_task_group(copy, step):
    async with asyncio.TaskGroup() as group:
        group.create_task(step)
        group.create_task(taskq.step_async("verify", copy.refuse))


async def raise_no_retry(copy, step):
    task = asyncio.create_task(step)
    await copy.until_begun()
    raise taskq.NoRetry(f"{task.get_name()} is not needed")


async def roll_back(copy, step):
    task = asyncio.create_task(step)
    await copy.until_begun()
    taskq.rollback(task.done())


async def roll_back_in_branch(copy, step):
    async def reject():
        await copy.until_begun()
        taskq.rollback()

    await asyncio.gather(step, reject())


async def time_out_and_report(copy, step):
    try:
        async with asyncio.timeout(None) as limit:
            task = asyncio.create_task(step)
            await copy.until_begun()
            limit.reschedule(0)
            await task
    except TimeoutError:
        await taskq.step_async("report", str)
        raise


@pytest.mark.parametrize(
    ("end", "function", "state"),
    [
        (fail_in_gather, "in_coroutine", "DEAD"),
        (fail_in_gather, "in_thread", "DEAD"),
        (fail_in_task_group, "in_thread", "DEAD"),
        (fail_in_task_group, "in_its_own_thread", "DEAD"),
        (raise_no_retry, "in_coroutine", "DEAD"),
        (roll_back, "in_coroutine", "COMPLETED"),
        (roll_back_in_branch, "in_thread", "COMPLETED"),
    ],
)
def test_a_rollback_stops_a_running_step_before_the_undo(app, broker, copy, end, function, state):
    @app.workflow
    async def sync():
        taskq.undo(copy.release.spec())
        await end(copy, taskq.step_async("copy", getattr(copy, function)))

    handle = sync.submit()
    broker.run(app)
    assert copy.events == ["stopped", "released"]
    assert state_of(handle) == state
    assert "copy" not in [step.name for step in app.client.steps.read(handle.id).steps]


def test_a_stored_timeout_that_fails_the_workflow_stops_the_thread(app, broker, copy, monkeypatch):
    monkeypatch.setattr("taskq.workflows.coroutines.undoing.OVERTAKE_SECS", 0.05)

    @app.workflow(max_retries=3)
    async def sync():
        taskq.undo(copy.release.spec())
        await time_out_and_report(copy, taskq.step_async("copy", copy.in_thread))

    handle = sync.submit()
    broker.run(app)
    assert copy.events == ["stopped", "released"]
    assert "TimeoutError" in error_of(handle)


def test_a_failing_child_stops_its_step_for_the_undo_of_its_parent(app, broker, copy):
    @app.workflow
    async def sync():
        await fail_in_gather(copy, taskq.step_async("copy", copy.in_coroutine))

    @app.workflow
    def migrate():
        taskq.undo(copy.release.spec())
        sync.submit().result()

    handle = migrate.submit()
    broker.run(app)
    assert copy.events == ["stopped", "released"]
    assert "the licence has ended" in error_of(handle)


def test_a_shielded_step_is_not_told_of_a_rollback(app, broker, copy):
    copy.secs = SHORT_SECS

    async def copy_shielded():
        with taskq.shield():
            await taskq.step_async("copy", copy.in_coroutine)

    @app.workflow
    async def sync():
        taskq.undo(copy.release.spec())
        await raise_no_retry(copy, copy_shielded())

    sync.submit()
    broker.run(app)
    assert copy.events == ["copied", "released"]


def test_a_step_finishes_if_the_failed_workflow_has_no_undos(app, broker, copy):
    copy.secs = SHORT_SECS

    @app.workflow
    async def sync():
        await fail_in_gather(copy, taskq.step_async("copy", copy.in_coroutine))

    handle = sync.submit()
    broker.run(app)
    assert copy.events == ["copied"]
    assert state_of(handle) == "DEAD"


@pytest.mark.parametrize(("has_bug", "events"), [(True, []), (False, ["released"])])
def test_a_step_finishes_after_a_bug_or_a_success(app, broker, copy, has_bug, events):
    copy.secs = SHORT_SECS

    @app.workflow(max_retries=0)
    async def sync():
        taskq.undo(copy.release.spec(), always=True)
        task = asyncio.create_task(taskq.step_async("copy", copy.in_coroutine))
        await copy.until_begun()
        if has_bug:
            raise KeyError(task.get_name())

    sync.submit()
    broker.run(app)
    assert copy.events == ["copied", *events]
