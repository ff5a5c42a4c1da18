"""A woken workflow passes its earlier code again, and tells nothing of that twice."""

import asyncio
import logging
from collections.abc import Iterator
from typing import Any

import pytest

import taskq
from taskq import Progress, current_task
from taskq.testing import Broker
from taskq.worker.output.backlog import Backlog

log = logging.getLogger("shop")
go = taskq.Signal("go", int)


@pytest.fixture(autouse=True)
def _handlers() -> Iterator[None]:
    handlers = logging.root.handlers[:]
    yield
    logging.root.handlers[:] = handlers


def lines(handle: taskq.Handle) -> list[str]:
    return [line.text.rpartition(": ")[2] for line in handle.logs().lines]


@pytest.mark.parametrize("replay", [False, True])
def test_each_line_is_kept_once(broker: Broker, app: taskq.App, replay: bool) -> None:
    child = app.task(name="child")(lambda: None)

    @app.workflow(name="flow", keep_logs=True)
    def flow() -> None:
        try:
            log.warning("top")
            taskq.step("one", log.warning, "in a step")
            log.warning("before the sleep")
            taskq.sleep("nap", 10)
            submitted = child.submit()
            log.warning("submitted")
            submitted.result()
            for turn in range(2):
                log.warning("waiting")
                log.warning("got %d", go.wait(name=f"go {turn}"))
        finally:
            log.warning("end")

    handle = flow.submit()
    for number in range(3):
        broker.run(app, replay=replay)
        broker.advance(11)
        broker.run(app, replay=replay)
        if number < 2:
            go.send(handle, number)
    assert lines(handle) == [
        *("top", "in a step", "before the sleep", "submitted"),
        *("waiting", "got 0", "waiting", "got 1", "end"),
    ]


@pytest.mark.parametrize("dies", [False, True])
def test_the_lines_of_an_error_in_a_replay_are_kept(
    broker: Broker, app: taskq.App, dies: bool
) -> None:
    regions = ["eu"]

    @app.workflow(name="flow", keep_logs=True, max_retries=0)
    def flow() -> None:
        log.warning("top")
        taskq.step("charge", int)
        if not regions:
            log.warning("no region")
            assert not dies
            log.error("using the default")
        taskq.sleep("nap", 10)

    handle = flow.submit()
    broker.run(app)
    regions.clear()
    broker.advance(11)
    broker.run(app)
    assert lines(handle) == ["top", "no region", *["using the default"] * (not dies)]


def test_each_line_of_a_branch_is_kept_once(broker: Broker, app: taskq.App) -> None:
    async def branch(name: str, secs: int) -> None:
        for turn in range(2):
            log.warning("%s%d", name, turn)
            await taskq.sleep_async(f"{name}{turn}", secs)
        log.warning("%s ends", name)

    async def listen(name: str) -> None:
        log.warning("%s listens", name)
        await taskq.Signal(name, int).wait_async()
        log.warning("%s heard", name)

    @app.workflow(name="flow", keep_logs=True)
    async def flow() -> None:
        await asyncio.gather(branch("a", 10), branch("b", 25))
        await asyncio.gather(listen("c"), listen("d"))

    handle = flow.submit()
    for _ in range(12):
        broker.run(app)
        broker.advance(6)
    for name in "dc":
        taskq.Signal(name, int).send(handle, 1)
        broker.run(app)
    assert lines(handle) == [
        *("a0", "b0", "a1", "a ends", "b1", "b ends"),
        *("c listens", "d listens", "d heard", "c heard"),
    ]


def test_branches_that_make_no_further_step(
    broker: Broker, app: taskq.App, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent, add = [], Backlog.add

    def watched(backlog: Backlog, kind: int, step: str, value: Any, now: float) -> None:
        sent.append(value[0])
        add(backlog, kind, step, value, now)

    @app.workflow(name="flow")
    async def flow() -> None:
        naps = [taskq.sleep_async(f"nap {turn}", 10 * turn) for turn in (1, 2, 3)]
        for done, nap in enumerate(asyncio.as_completed(naps), 1):
            await nap
            current_task().progress(done)

    monkeypatch.setattr(Backlog, "add", watched)
    flow.submit()
    for _ in range(4):
        broker.run(app)
        broker.advance(11)
    assert sent == [1, 2, 3]


def test_lines_after_a_restart_or_a_cancel_are_new(broker: Broker, app: taskq.App) -> None:
    @app.workflow(name="flow", keep_logs=True)
    def flow(turn: int) -> None:
        log.warning("turn %d", turn)
        try:
            taskq.restart(go.wait())
        except taskq.CancelRequested:
            log.warning("cancelled")
            raise

    handle = flow.submit(0)
    for act in (list, lambda: go.send(handle, 1), handle.cancel):
        act()
        broker.run(app)
    assert lines(handle) == ["turn 0", "turn 1", "cancelled"]


def test_progress_only_rises(broker: Broker, app: taskq.App) -> None:
    seen = []

    @app.workflow(name="flow")
    def flow() -> None:
        task = current_task()
        try:
            task.progress(0)
            for page in (1, 2, 3):
                taskq.step(f"page {page}", task.progress, page)
                go.wait(name=f"go {page}")
            taskq.step("look", lambda: seen.append(handle.status().progress))
        finally:
            task.progress(9)

    handle = flow.submit()
    for _ in range(3):
        broker.run(app)
        seen.append(handle.status().progress)
        go.send(handle, 1)
    broker.run(app)
    assert [*seen, handle.status().progress] == [*map(Progress, (1, 2, 3, 3, 9))]
