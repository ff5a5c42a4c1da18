"""A call that holds the interpreter lock does not stop its worker for good."""

import json
import shutil
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

import taskq
from taskq import TaskState
from taskq.worker.freezes.observer import EXIT_SIGNAL
from tests.nodes import clean_environment, serving_node
from tests.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="freezes are observed only on Linux"),
]

# With `HEARTBEATS`, the observer asks for the stacks after 1.2 s, and acts 2 s later.
APP = """
import asyncio, ctypes, faulthandler, io, os, re, sys
from pathlib import Path
import taskq
from taskq.worker import watchdog

watchdog.CLEAN_UP_SECS_MIN = watchdog.RECOVERY_SECS_MIN = 0.1
app = taskq.App(queue=os.environ["QUEUE"])

@app.task(name="match")
async def match():
    await asyncio.sleep(0.1)
    Path("began").touch()
    re.fullmatch(r"(\\w+\\s?)+", "a" * 60 + "!")

@app.task(name="hold")
async def hold(secs):
    Path("began").touch()
    ctypes.PyDLL(None).sleep(secs)
    Path("ended").touch()

@app.task(name="meddle")
async def meddle():
    sys.stderr = io.StringIO()
    faulthandler.dump_traceback_later(600, file=sys.__stderr__)
    faulthandler.cancel_dump_traceback_later()
    if not os.fork():  # The child keeps the worker's pipes open.
        ctypes.CDLL(None).sleep(10)
        os._exit(0)
    ctypes.PyDLL(None).sleep(600)

@app.task(name="pid")
async def pid():
    return os.getpid()

if __name__ == "__main__":
    app.worker(heartbeat_interval=0.5, cancel_grace=0).run()
"""
HEARTBEATS = ["--heartbeat-interval", "500ms", "--cancel-grace", "0s"]
WORKER = [sys.executable, "-m", "taskq.cli", "worker", "frozen:app", *HEARTBEATS]
# Longer than the observer lets a worker be frozen.
LONG_SECS = 4


class Site:
    """A queue on a real node, and workers that run `APP` in processes of their own."""

    def __init__(self, folder: Path, url: str) -> None:
        self.folder = folder
        self.queue = uuid.uuid4().hex
        self.client = taskq.Client(url)
        self.processes: list[subprocess.Popen[bytes]] = []
        self._environment = {**clean_environment(), "TASKQ_URL": url, "QUEUE": self.queue}
        (folder / "frozen.py").write_text(APP)

    def submit(self, name: str, *arguments: object, **options: Any) -> Any:
        payload = json.dumps({"args": arguments, "kwargs": {}}).encode()
        return self.client.submit(self.queue, payload, name=name, **options)

    def start(self, *command: str) -> subprocess.Popen[bytes]:
        with open(self.folder / "worker.log", "ab") as log:
            process = subprocess.Popen(
                command,
                cwd=self.folder,
                env=self._environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.processes.append(process)
        return process

    def wait_for(self, file_name: str) -> None:
        until((self.folder / file_name).exists, seen=self.log)

    def state_of(self, handle: Any) -> TaskState:
        return self.client.status(handle.id).state

    def log(self) -> str:
        return (self.folder / "worker.log").read_text()

    def close(self) -> None:
        self.client.close()
        for process in self.processes:
            if process.poll() is None:
                for child in psutil.Process(process.pid).children():
                    child.kill()
                process.kill()
            process.wait()


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serving_node(tmp_path_factory.mktemp("node")) as node:
        yield node.url


@pytest.fixture
def site(tmp_path: Path, url: str) -> Iterator[Site]:
    site = Site(tmp_path, url)
    yield site
    site.close()


def test_a_frozen_worker_is_replaced_and_takes_no_task_with_it(site: Site) -> None:
    culprit = site.submit("match", run_timeout=0.9, max_retries=0)
    site.start(*WORKER, "--reload")
    site.wait_for("began")
    later = site.submit("pid", run_timeout=0.9, max_retries=0)
    later.result(timeout=30)
    assert site.state_of(culprit) is TaskState.DEAD
    assert "in fullmatch" in site.log()


def test_the_stack_is_logged_as_json_whatever_the_app_has_meddled_with(site: Site) -> None:
    site.submit("meddle")
    worker = site.start(*WORKER, "--json")
    assert worker.wait(30) == EXIT_SIGNAL
    last_record = json.loads(site.log().splitlines()[-1])
    assert "in meddle" in last_record["message"]


def test_a_call_may_use_its_time_limit_until_the_worker_is_told_to_stop(site: Site) -> None:
    site.submit("hold", 600, run_timeout=600)
    worker = site.start(*WORKER)
    site.wait_for("began")
    with pytest.raises(subprocess.TimeoutExpired):
        worker.wait(LONG_SECS)
    worker.terminate()
    assert worker.wait(30) == EXIT_SIGNAL


def test_a_worker_in_a_program_logs_the_stack_and_continues(site: Site) -> None:
    holding = site.submit("hold", LONG_SECS + 1)
    program = site.start(sys.executable, "frozen.py")
    site.wait_for("began")
    holding.cancel(force=True)
    assert site.submit("pid").result(timeout=30) == b"%d" % program.pid
    assert "in hold" in site.log()


def test_a_paused_worker_continues(site: Site) -> None:
    worker = site.start(*WORKER)
    site.submit("pid").result(timeout=30)
    worker.send_signal(signal.SIGSTOP)
    time.sleep(LONG_SECS)
    worker.send_signal(signal.SIGCONT)
    assert site.submit("pid").result(timeout=30) == b"%d" % worker.pid
    assert "frozen:" not in site.log()


@pytest.mark.root
@pytest.mark.skipif(not shutil.which("unshare"), reason="needs unshare")
def test_a_frozen_worker_exits_although_it_is_process_1(site: Site) -> None:
    site.submit("hold", 600)
    container = site.start("unshare", "--pid", "--kill-child", "--mount-proc", *WORKER)
    assert container.wait(30) == EXIT_SIGNAL
    assert "in hold" in site.log()
