"""Fixtures for an app in a temporary folder, with real worker processes and nodes."""

import importlib.util
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING

import pytest

from tests.integration import warm
from tests.nodes import clean_environment, serving_node
from tests.waiting import until

if TYPE_CHECKING:
    from tests.integration.app.lab import Lab


SHOP = """
import ctypes, os, time
import taskq

app = taskq.App(queue="shop")

def begin():
    open(os.path.join(os.path.dirname(__file__), "begun"), "w").close()

@app.task(name="add")
def add(a, b=1):
    return {"sum": a + b, "given": (a, b)}

@app.task(name="fail", max_retries=0)
def fail(text):
    raise RuntimeError(text)

@app.task(name="nap", queue="naps", max_retries=0)
def nap(secs):
    begin()
    time.sleep(secs)
    return "slept"

@app.task(name="hold", queue="naps", max_retries=0)
def hold(secs):
    ctypes.PyDLL(None).usleep(int(secs * 1e6))  # keeps the interpreter lock
    return taskq.current_task().attempt

@app.task(name="die", queue="naps", max_retries=0)
def die():
    os._exit(9)

@app.task(name="about")
def about():
    task = taskq.current_task()
    return [str(task.id), task.attempt, task.token, task.deadline and task.deadline.isoformat(),
            task.is_cancelled, task.name, task.extend(60).total_seconds()]

@app.task(name="until_cancelled", queue="naps", max_retries=0)
def until_cancelled():
    begin()
    while not taskq.current_task().is_cancelled:
        time.sleep(0.01)
    return "asked to stop"

@app.task(name="sleep_async", queue="naps", max_retries=0)
async def sleep_async(secs):
    import asyncio
    begin()
    await asyncio.sleep(secs)

@app.task(name="outer")
def outer(a):
    return str(add.submit(a).id)

@app.task(name="append")
def append(path, line):
    with open(path, "a") as file:
        file.write(f"{line}\\n")
    time.sleep(0.02)
"""


class Shop:
    """The app `SHOP` in a folder, and its workers. `url` is the address of the cluster."""

    def __init__(self, folder: Path, url: str) -> None:
        self.folder = folder
        self.url = url
        (folder / "shop.py").write_text(SHOP)
        # A user's module must not shadow the installed package of the same name.
        (folder / "cluster.py").write_text("raise ImportError('the wrong cluster')\n")
        self.module = self._import_app()
        self._workers: list[subprocess.Popen[bytes]] = []

    def _import_app(self) -> ModuleType:
        spec = importlib.util.spec_from_file_location("shop", self.folder / "shop.py")
        assert spec is not None
        assert spec.loader is not None
        module = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
        module.app._url = self.url
        return module

    def work(self, *arguments: str, target: str = "shop:app") -> subprocess.Popen[bytes]:
        """Starts a worker, and waits until it logs that it is ready."""
        log = self.log(len(self._workers))
        with log.open("wb") as file:
            worker = warm.Popen(
                [sys.executable, "-P", "-m", "taskq.cli", "worker", target, *arguments],
                cwd=self.folder,
                env=clean_environment({"TASKQ_URL": self.url}),
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
            )
        self._workers.append(worker)
        until(lambda: worker.poll() is not None or b" at a time." in log.read_bytes())
        assert worker.poll() is None, log.read_text()
        return worker

    def log(self, number: int = 0) -> Path:
        """Returns the path of a worker's log. Workers are numbered from 0."""
        return self.folder / f"worker{number}.log"

    def close(self) -> None:
        """Closes the app, and kills the workers."""
        self.module.app.close()
        for worker in self._workers:
            if worker.poll() is None:
                worker.send_signal(signal.SIGKILL)
            worker.wait()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Starts a node that the tests of a module share, and provides its URL."""
    with serving_node(tmp_path_factory.mktemp("node")) as node:
        yield node.url


@pytest.fixture
def shop(tmp_path: Path, node: str) -> Iterator[Shop]:
    test_shop = Shop(tmp_path, node)
    yield test_shop
    test_shop.close()


@pytest.fixture
def lab(tmp_path: Path, node: str) -> Iterator[Lab]:
    """Provides a `Lab`, for a test that writes its own programs."""
    from tests.integration.app.lab import Lab

    test_lab = Lab(tmp_path, node)
    yield test_lab
    test_lab.close()
