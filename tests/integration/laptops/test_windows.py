"""On Windows, `taskq dev` serves a broker in memory, and commands that need a node refuse."""

import os
import signal

import psutil
import pytest

import taskq
from deploy.release import dev_trial
from taskq.cli.local.nodes.ports import free_ports
from tests.integration.cli.test_dev import has_ended
from tests.unit.cli.documented import check
from tests.waiting import until

pytestmark = pytest.mark.slow

SHOP = """
import asyncio, pathlib, time, taskq

app = taskq.App(queue="shop")

@app.task(max_retries=1)
def flaky():
    if taskq.current_task().attempt == 1:
        raise RuntimeError("first attempt")
    return "second attempt"

@app.workflow
def order():
    taskq.sleep("pause", 0.2)
    return flaky.submit().result()

@app.task
def report():
    print("reporting", flush=True)

@app.task
def wait_for_file():
    print("waiting for the file", flush=True)
    while not pathlib.Path("go").exists():
        time.sleep(0.02)
    return "first version"
"""


@pytest.fixture
def windows(laptop):
    machine = laptop("win32")
    (machine.folder / "shop.py").write_text(SHOP)
    return machine


def test_dev_passes_the_trial(windows) -> None:
    trial = windows.run(f"python {dev_trial.__file__}")
    assert trial.returncode == 0, trial.stderr
    assert trial.stdout.splitlines()[-1] == "reload: Good morning"


@pytest.mark.parametrize("executor", ["process", "thread"])
def test_dev_runs_timers_retries_and_schedules(windows, executor: str) -> None:
    (windows.folder / "shop.py").write_text(SHOP + "app.periodic(report.s(), every=1)")
    dev, ready = windows.serve(f"taskq dev shop:app --executor={executor}")
    assert check("dev", ready)["page"] is None
    with taskq.Client(ready["url"]) as client:
        assert dev_trial.result_of(client, "shop.order") == "second attempt"
    dev.printed("reporting")


def test_dev_says_that_its_broker_is_in_memory(windows) -> None:
    [port] = free_ports(1)
    windows.environment["TASKQ_BROKER__PORT"] = str(port)
    dev = windows.start("taskq dev shop:app --concurrency=1")
    dev.printed(f"Broker on 127.0.0.1:{port}, in memory: nothing is kept, and there is no web UI.")


def test_a_reload_returns_a_running_task_without_using_a_retry(windows) -> None:
    dev, ready = windows.serve("taskq dev shop:app")
    with taskq.Client(ready["url"]) as client:
        handle = client.submit("shop", b"", name="shop.wait_for_file", max_retries=0)
        dev.printed("waiting for the file")
        edited = SHOP.replace('"go"', '"shop.py"').replace("first version", "second version")
        (windows.folder / "shop.py").write_text(edited)
        assert handle.result(timeout=30) == b'"second version"'


def test_ctrl_c_waits_for_a_running_task(windows) -> None:
    dev, ready = windows.serve("taskq dev shop:app")
    with taskq.Client(ready["url"]) as client:
        client.submit("shop", b"", name="shop.wait_for_file")
    dev.printed("waiting for the file")
    os.killpg(dev.process.pid, signal.SIGINT)  # A console signals all of its processes.
    dev.printed("waiting for running tasks")
    (windows.folder / "go").touch()
    assert dev.process.wait(30) == 0
    assert '"completed":1' in dev.log.replace(" ", "")


def test_the_worker_ends_when_dev_is_killed(windows) -> None:
    dev, _ = windows.serve("taskq dev shop:app")
    children = psutil.Process(dev.process.pid).children(recursive=True)
    dev.process.kill()
    until(lambda: all(map(has_ended, children)), "the children's end", within_secs=30)


def test_the_pool_starts_if_the_app_chooses_the_selector_loop(windows) -> None:
    choice = "asyncio.set_event_loop_policy(asyncio.WindowsSelectorEventLoopPolicy())"
    (windows.folder / "shop.py").write_text(SHOP + choice)
    _, ready = windows.serve("taskq dev shop:app")
    with taskq.Client(ready["url"]) as client:
        assert dev_trial.result_of(client, "shop.report") is None


@pytest.mark.parametrize(
    "command",
    [
        "taskq dev shop:app --data=tasks",
        "taskq up",
        "taskq up shop:app",
        "taskq demo",
        "taskq broker",
        "taskq repair .",
        "tq-broker",
        "python -m cluster",
    ],
)
def test_a_command_that_needs_a_node_names_the_alternatives(windows, command: str) -> None:
    refused = windows.run(command)
    assert refused.returncode == 1
    [message] = refused.stderr.splitlines()
    assert "cannot run on Windows" in message
    assert "container or in WSL" in message
    assert [path.name for path in windows.folder.iterdir()] == ["shop.py"]


def test_certificates_can_be_created_without_a_node(windows) -> None:
    done = windows.run("taskq certs init certs --node node1=127.0.0.1")
    assert done.returncode == 0, done.stderr
