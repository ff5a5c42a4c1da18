"""`taskq dev` and its reloading worker, in real processes."""

import json
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest

import taskq
from taskq.cli.main import run
from tests.integration.examples.conftest import PROGRAMS, Started
from tests.unit.cli.documented import check
from tests.waiting import until

# Nothing listens at the app's own url: only the broker of `taskq dev` can take the inner submit.
APP = """
import time, taskq
app = taskq.App("taskq://127.0.0.1:1")

@app.task
def work():
    app.client.submit("inner", b"")
    print("working", flush=True)
    time.sleep({secs})
    return {secs}
"""
Start = Callable[..., tuple[Started, str]]


@pytest.fixture
def dev(tmp_path: Path) -> Iterator[Start]:
    """Starts it in `tmp_path/app`; gives the process and the url."""
    for name in ("app", "tmp"):
        (tmp_path / name).mkdir()
    (tmp_path / "app/shop.py").write_text(APP.format(secs=600))
    started: list[Started] = []

    def start(*options: str) -> tuple[Started, str]:
        words = ["dev", "--concurrency", "1", "shop:app", "--port=0", "--json", *options]
        environment = os.environ | {"TMPDIR": str(tmp_path / "tmp")}
        one = Started([*PROGRAMS["taskq"], *words], tmp_path / "app", environment)
        started.append(one)
        one.printed("Tasks: shop.work")
        (ready,) = [line for line in one.log.splitlines() if '"ready"' in line]
        return one, check("dev", json.loads(ready))["url"]

    yield start
    for one in started:
        one.end()


def has_ended(process: psutil.Process) -> bool:
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.mark.slow
def test_a_running_task_outlives_a_syntax_error(dev: Start, tmp_path: Path) -> None:
    process, url = dev()
    with taskq.Client(url) as client:
        handle = client.submit("default", b"", name="shop.work", max_retries=0)
        process.printed("working")
        (tmp_path / "app/shop.py").write_text("def (")
        process.printed("It will restart when a file changes")
        assert "SyntaxError" in process.log
        (tmp_path / "app/shop.py").write_text(APP.format(secs=0))
        assert handle.result(timeout=30) == b"0"
    process.stop()
    assert list((tmp_path / "tmp").iterdir()) == []
    assert {path.name for path in (tmp_path / "app").iterdir()} <= {"shop.py", "__pycache__"}


@pytest.mark.slow
def test_a_second_signal_gives_tasks_back_and_data_keeps_them(dev: Start) -> None:
    process, url = dev("--data=kept")
    with taskq.Client(url) as client:
        task_id = client.submit("default", b"", name="shop.work").id
    process.printed("working")
    process.process.terminate()
    process.printed("waiting for running tasks")
    process.stop()

    process, url = dev("--data=kept", "--queue=other")
    with taskq.Client(url) as client:
        assert client.status(task_id).state.name == "READY"
    children = psutil.Process(process.process.pid).children(recursive=True)
    process.process.kill()
    until(lambda: all(map(has_ended, children)), "the children end with their parent")


@pytest.mark.slow
def test_a_worker_that_has_given_up_on_the_broker_starts_again(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(APP.format(secs=0))
    words = ["worker", "shop:app", "--reload", "--concurrency=1", "--max-inactivity=1s"]
    process = Started([*PROGRAMS["taskq"], *words], tmp_path, dict(os.environ))
    try:
        process.printed("status 3. It will restart now")
        until(lambda: process.log.count("Cannot reach a broker yet") > 1, "the next worker")
    finally:
        process.end()


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ([], "MODULE:APP"),
        (["shop"], "MODULE:APP"),
        (["shop:app", "--concurency=2"], "--concurrency"),
        (["shop:app", "--url=taskq://127.0.0.1:1"], "taskq worker --reload"),
    ],
)
def test_mistakes(words: list[str], said: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["dev", *words]) == 2
    assert said in capsys.readouterr().err
