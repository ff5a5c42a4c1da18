"""What a workflow's code asks for happens, or the worker says why it does not."""

import asyncio

import pytest

import taskq
from taskq.workflows.runs.waiting import cancel_watch
from tests.integration.workflows.conftest import deploy, state_of

added = taskq.Signal("added", int, answer=int)
removed = taskq.Signal("removed", int)
paid = taskq.Signal("paid", int)


def test_a_background_task_can_cancel_a_child(app, work):
    build = app.task(name="build")(lambda: None)

    @app.workflow
    async def release():
        child = await build.options(delay=999).submit_async()

        async def watch():
            await paid.wait_async()
            await child.cancel()

        watcher = asyncio.create_task(watch())
        try:
            await child
        except taskq.TaskCancelled:
            return "stopped"
        finally:
            watcher.cancel()

    handle = release.submit()
    work()
    paid.send(handle, 0)
    work()
    assert handle.result(0) == "stopped"


@pytest.mark.parametrize("is_shielded", [False, True])
@pytest.mark.parametrize("is_first", [False, True])
def test_a_step_sees_a_cancellation_unless_it_is_shielded(
    app, work, monkeypatch, is_shielded, is_first
):
    monkeypatch.setattr(cancel_watch, "POLL_SECS", 0)

    def copy():
        assert not taskq.current_task().is_cancelled
        handle.cancel()
        if taskq.current_task().is_cancelled:
            raise RuntimeError("stopped half way")

    @app.workflow(max_retries=0)
    def sync():
        if not is_first:
            taskq.step("prepare", int)
        if is_shielded:
            with taskq.shield():
                return taskq.step("copy", copy)
        return taskq.step("copy", copy)

    handle = sync.submit()
    work()
    assert state_of(handle) == ("COMPLETED" if is_shielded else "CANCELLED")


def test_a_replay_that_answers_differently_gets_a_warning(app, broker, caplog):
    limit = 100

    @app.workflow
    def account():
        for amount in added.each():
            added.answer(min(amount, limit))

    handle = account.submit()
    for _ in range(2):
        added.send(handle, 80)
        broker.run(app)
    assert "differently" not in caplog.text
    limit = 50
    added.send(handle, 1)
    broker.run(app)
    assert caplog.text.count("answers the signal 'added' differently") == 1


@pytest.mark.parametrize("signals", [(removed, added, paid), (paid, removed), (paid,)])
def test_patched_finds_its_place_in_a_loop_with_other_signals(app, broker, signals):
    @app.workflow(name="bill")
    def old():
        next(taskq.each(removed, paid))

    handle = old.submit()
    broker.run(app)
    broker.advance(1)

    @deploy(app, "bill")
    def new():
        before = taskq.patched("discount")
        next(taskq.each(*signals))
        return before, taskq.patched("tax")

    paid.send(handle, 1)
    broker.run(app)
    assert handle.result(0) == [False, True]
