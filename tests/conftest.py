"""Configures all tests, and keeps unit tests from using sockets, threads or `time.sleep`."""

import gc
import logging
import os
import shutil
import signal
import socket
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Generator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from hypothesis import HealthCheck, settings

UNIT = Path(__file__).parent / "unit"

# Hypothesis normally generates the same examples on every run, so failures are reproducible.
# `make test-properties` sets this variable, which multiplies the examples and uses random seeds.
EXAMPLES_FACTOR = int(os.environ.get("EXAMPLES_FACTOR") or 0)
settings.register_profile(
    "taskq",
    max_examples=50,
    derandomize=not EXAMPLES_FACTOR,
    database=None,
    print_blob=True,
    deadline=None,  # A stall on a shared machine must not fail an example.
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("taskq")
# Hypothesis also uses constants from the loaded modules as examples. Disable that, because the
# loaded modules depend on which tests ran earlier.
_providers = sys.modules.get("hypothesis.internal.conjecture.providers")
if not EXAMPLES_FACTOR and _providers:
    _providers.is_local_module_file = lambda _: False

# Tests connect to local servers, which a developer's HTTP proxy cannot reach.
os.environ["no_proxy"] = "*"
os.environ["NO_PROXY"] = "*"

# REST and gRPC need a gateway process for each node, which is slow to start. Tests that need the
# gateway enable it themselves.
os.environ["TASKQ_API__ENABLE_REST"] = "false"
os.environ["TASKQ_API__ENABLE_GRPC"] = "false"

# Some containers disable .pyc files. Every node would then compile all sources when it starts.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# Import taskq as pure Python, because tests cannot patch compiled functions. Programs that the
# tests start still use the compiled extension.
with mock.patch.dict(os.environ, TASKQ_BUILD=os.environ.get("TASKQ_BUILD") or "pure"):
    import taskq  # noqa: F401

# A shell's background jobs ignore SIGINT, and nohup ignores SIGHUP. Restore both signals, because
# the programs under test would inherit those settings.
signal.signal(signal.SIGINT, signal.default_int_handler)
if hasattr(signal, "SIGHUP"):
    signal.signal(signal.SIGHUP, signal.SIG_DFL)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Marks every `thorough` test as `slow`, so that `make test` skips it."""
    if item.get_closest_marker("thorough") is not None:
        item.add_marker(pytest.mark.slow)


@pytest.fixture(autouse=bool(EXAMPLES_FACTOR))
def _more_examples(request, monkeypatch):
    """Multiplies a test's number of Hypothesis examples by `EXAMPLES_FACTOR`.

    A profile cannot do this for tests and state machines that have their own settings.
    """
    places = (request.function, "_hypothesis_internal_use_settings"), (request.cls, "settings")
    for owner, name in places:
        current = getattr(owner, name, None)
        if isinstance(current, settings):
            scaled = settings(current, max_examples=current.max_examples * EXAMPLES_FACTOR)
            monkeypatch.setattr(getattr(owner, "__func__", owner), name, scaled)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Excludes the collected modules and tests from garbage collection.

    They live until the end anyway, and scanning them would stall the running test.
    """
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(20_000)
        gc.enable()


@pytest.fixture(scope="session", autouse=True)
def _own_folder_for_nested_runs(tmp_path_factory, pytestconfig):
    """Gives the pytest processes that tests start their own root for temporary folders.

    When pytest exits, it deletes the folders of earlier runs. Deleting those of a whole suite could
    take a nested pytest longer than its test's timeout.
    """
    tmp_path_factory.getbasetemp()  # This run's own folder stays in the usual place.
    folder = tempfile.mkdtemp()
    os.environ["PYTEST_DEBUG_TEMPROOT"] = folder
    pytestconfig.add_cleanup(lambda: shutil.rmtree(folder, ignore_errors=True))


def _refuse(action: str) -> Callable[..., Any]:
    """Returns a function that fails the test for attempting a forbidden action."""

    def refused(*_args: Any, **_kwargs: Any) -> Any:
        pytest.fail(f"A unit test must not {action}; such a test belongs in tests/integration.")

    return refused


@pytest.fixture(autouse=True)
def _pure(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes a unit test fail if it uses sockets, sleeps or starts a thread."""
    if UNIT in request.node.path.parents:
        for verb in ("connect", "bind", "listen"):
            monkeypatch.setattr(socket.socket, verb, _refuse("use sockets"))
        monkeypatch.setattr(time, "sleep", _refuse("sleep"))
        monkeypatch.setattr(threading.Thread, "start", _refuse("start threads"))


@pytest.fixture(autouse=True)
def _log_levels() -> Generator[None]:
    """Restores the log levels after each test, because running a worker changes them."""
    levels = {logger: logger.level for logger in map(logging.getLogger, (None, "taskq"))}
    yield
    for logger, level in levels.items():
        logger.setLevel(level)
