"""The check of the private names that async workflows use of asyncio and anyio."""

import asyncio
import functools
import sys
from importlib import metadata
from pathlib import Path
from types import SimpleNamespace

import anyio
import pytest

import taskq
from taskq.functions.target import WorkerError
from taskq.worker import Worker
from taskq.workflows.coroutines import internals
from taskq.workflows.runs.run import POSTPONE_MS
from tests.integration.workflows.conftest import state_of

ANYIO_ADVICE = r"install anyio==\d"


def forget_results():
    internals._asyncio_problem.cache_clear()
    internals._anyio_problem.cache_clear()


@pytest.fixture(autouse=True)
def _check_anew(monkeypatch):
    monkeypatch.setattr("taskq.warning._warned", set())
    forget_results()
    yield
    forget_results()


def renamed_copy(package, modules, folder, name):
    """Returns a stand-in for a later version of a package, whose modules have renamed `name`."""
    for module in modules:
        relative = Path(*module.split(".")[1:]).with_suffix(".py")
        source = Path(package.__path__[0], relative).read_text("utf-8")
        (folder / relative).parent.mkdir(parents=True, exist_ok=True)
        (folder / relative).write_text(source.replace(name, "renamed"), "utf-8")
    return SimpleNamespace(__path__=[str(folder)])


@pytest.fixture
def later_anyio(tmp_path):
    return renamed_copy(anyio, internals._ANYIO_NAMES, tmp_path, "_host_task")


async def order():
    await taskq.step_async("charge", int)


def test_the_installed_versions_pass():
    assert internals.incompatibility() == ""


def test_functions_that_a_profiler_has_replaced_pass(monkeypatch):
    monkeypatch.setattr(asyncio.tasks, "gather", functools.partial(asyncio.gather))
    assert internals.incompatibility() == ""


@pytest.mark.parametrize("name", ["_cancel_and_wait", "_on_completion", "_children", "fs"])
def test_a_worker_does_not_start_if_asyncio_lacks_a_name(app, monkeypatch, tmp_path, name):
    later_asyncio = renamed_copy(asyncio, internals._ASYNCIO_NAMES, tmp_path, name)
    monkeypatch.setattr(asyncio, "__path__", later_asyncio.__path__)
    app.workflow(order)
    with pytest.raises(WorkerError, match=rf"{name}.*install Python 3\.\d"):
        Worker(None, app)


def test_a_worker_does_not_start_if_futures_lack_an_attribute(app, monkeypatch):
    monkeypatch.setitem(internals._ASYNCIO_ATTRIBUTES, asyncio.Future, ("_removed",))
    app.workflow(order)
    with pytest.raises(WorkerError, match=r"Future\._removed"):
        Worker(None, app)


def test_a_worker_does_not_start_if_anyio_lacks_a_name(app, monkeypatch, later_anyio):
    monkeypatch.setitem(sys.modules, "anyio", later_anyio)
    app.workflow(order)
    with pytest.raises(WorkerError, match=f"_host_task.*{ANYIO_ADVICE}"):
        Worker(None, app)


def test_a_module_that_has_moved_is_reported(monkeypatch, tmp_path):
    monkeypatch.setitem(sys.modules, "anyio", SimpleNamespace(__path__=[str(tmp_path)]))
    assert "anyio._backends._asyncio" in internals.incompatibility()


def test_an_anyio_from_before_those_names_passes(monkeypatch, later_anyio):
    monkeypatch.setitem(sys.modules, "anyio", later_anyio)
    monkeypatch.setattr(metadata, "version", lambda _: "4.7.0")
    assert internals.incompatibility() == ""


def test_an_app_without_async_workflows_is_not_checked(app, broker, monkeypatch, later_anyio):
    monkeypatch.setitem(sys.modules, "anyio", later_anyio)

    @app.task
    async def charge():
        return "charged"

    @app.workflow
    def plain_order():
        return charge.submit().result()

    handle = plain_order.submit()
    broker.run(app)
    assert handle.result(0) == "charged"


@pytest.mark.parametrize("has_branches", [False, True])
def test_a_workflow_that_imports_such_an_anyio_waits_for_a_repaired_worker(
    app, broker, monkeypatch, later_anyio, caplog, has_branches
):
    monkeypatch.delitem(sys.modules, "anyio")
    installed = later_anyio
    effects = []

    @app.workflow(max_retries=0)
    async def importing_order():
        monkeypatch.setitem(sys.modules, "anyio", installed)
        pause = taskq.sleep_async("pause", 1)
        await (asyncio.gather(pause) if has_branches else pause)
        await taskq.step_async("charge", effects.append, "charge")

    handle = importing_order.submit()
    broker.run(app)
    assert not handle.status().suspended
    assert state_of(handle) == "SCHEDULED"
    assert "install anyio==" in caplog.text

    installed = anyio
    monkeypatch.setitem(sys.modules, "anyio", anyio)
    forget_results()
    for secs in POSTPONE_MS / 1000, 1:
        broker.advance(secs)
        broker.run(app)
    assert state_of(handle) == "COMPLETED"
    assert effects == ["charge"]


def test_a_direct_call_raises_the_error(app, monkeypatch, later_anyio):
    monkeypatch.setitem(sys.modules, "anyio", later_anyio)
    with pytest.raises(RuntimeError, match=ANYIO_ADVICE):
        asyncio.run(app.workflow(order)())
