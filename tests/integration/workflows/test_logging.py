"""A replay does not repeat the lines that workflow code logs."""

import asyncio
import contextvars
import logging

import pytest

import taskq
from tests.integration.workflows.conftest import deploy

log = logging.getLogger("shop.orders")
go = taskq.Signal("go")


@pytest.fixture
def lines(caplog):
    caplog.set_level(logging.INFO, log.name)
    return lambda: [record.getMessage() for record in caplog.records if record.name == log.name]


def plain():
    try:
        log.info("start")
        taskq.step("pay", log.info, "step")
        for _ in go.each():
            log.info("signal")
    except taskq.CancelRequested:
        log.info("cancelled")
    finally:
        log.info("end")


async def coroutine():
    try:
        log.info("start")
        await taskq.step_async("pay", log.info, "step")
        async for _ in go.each():
            log.info("signal")
    except taskq.CancelRequested:
        log.info("cancelled")
    finally:
        log.info("end")


@pytest.mark.parametrize("function", [plain, coroutine])
def test_each_line_is_logged_once(app, work, lines, function):
    handle = app.workflow(function).submit()
    for count in (0, 1, 3):
        for _ in range(count):
            go.send(handle)
        work()
    handle.cancel()
    work()
    assert lines() == ["start", "step", *["signal"] * 4, "cancelled", "end"]


def test_branches_log_once(app, broker, work, lines):
    child = app.task(name="child")(lambda: None)

    async def branch(name, awaitable):
        await awaitable
        log.info(name)

    @app.workflow
    async def flow():
        await asyncio.gather(
            branch("signal", go.wait_async()),
            branch("timer", taskq.sleep_async("nap", 60)),
            branch("child", child.submit()),
            branch("step", taskq.step_async("pay", int)),
        )

    handles = [flow.submit(), flow.submit()]  # only the first reads its steps
    work()
    broker.advance(61)
    work()
    for handle in handles:
        go.send(handle)
    work()
    assert sorted(lines()) == sorted(["child", "signal", "step", "timer"] * 2)


def test_a_stored_failure_is_logged_once(app, work, lines):
    @app.workflow(max_retries=0)
    def flow():
        try:
            taskq.step("pay", int, "declined")
        except taskq.StepFailed:
            log.exception("not paid")
        go.wait()

    handle = flow.submit()
    work()
    go.send(handle)
    work()
    assert lines() == ["not paid"]


ENDINGS = {
    "returns": lambda: None,
    "raises": lambda: 1 / 0,
    "logs": lambda: [logging.getLogger("db").error("no"), go.wait()],
}


@pytest.mark.parametrize("ending", ENDINGS)
def test_a_replay_that_deviates_logs_its_last_lines(app, broker, lines, ending):
    handle = app.workflow(name="flow", max_retries=0)(lambda: [go.wait()]).submit()
    broker.run(app)

    @deploy(app, "flow", keep_logs=True)
    def changed():
        items = ["tea"]
        log.info("new %s", items)
        items.clear()
        ENDINGS[ending]()

    go.send(handle)
    broker.run(app)
    assert lines() == ["new ['tea']"]
    assert sum("tea" in line.text for line in handle.logs().lines) == 1


def test_warnings_of_taskq_and_background_work_are_never_dropped(app, broker, caplog):
    contexts = []

    @app.workflow
    def flow():
        logging.getLogger("taskq.worker").warning("ours")
        logging.getLogger().warning("root")
        contexts.append(contextvars.copy_context())
        go.wait()

    handle = flow.submit()
    broker.run(app)
    go.send(handle)
    broker.run(app)
    contexts[0].run(log.warning, "background")
    assert caplog.messages == ["ours", "root", "ours", "background"]
