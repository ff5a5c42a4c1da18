"""`taskq up MODULE:APP`, in real processes."""

import json
import os
import socket

import pytest

import taskq
from taskq.cli.main import run
from taskq.client.network.credential import hash_of
from tests.integration.examples.conftest import PROGRAMS, Started
from tests.unit.cli.documented import check
from tests.waiting import until

APP = """
import os, time, taskq
app = taskq.App("taskq://127.0.0.1:1")

@app.task
def work():
    app.client.submit("inner", b"")
    print("working", flush=True)
    while not os.path.exists("go"):
        time.sleep(0.02)
    return 7
"""


def keys(role):
    entries = json.dumps([{"role": role, "hash": hash_of("key")}])
    return {"TASKQ_AUTH__ENABLED": "true", "TASKQ_AUTH__API_KEYS": entries}


@pytest.fixture
def up(tmp_path):
    (tmp_path / "app").mkdir()
    (tmp_path / "app/shop.py").write_text(APP)
    started = []

    def start(*words):
        command = [*PROGRAMS["taskq"], "up", *words, "--port=0", "--json", "--concurrency", "1"]
        environment = os.environ | {"TASKQ_MONITORING__PROMETHEUS_PORT": "0"}
        started.append(one := Started(command, tmp_path / "app", environment))
        one.printed('"ready"')
        (ready,) = [line for line in one.log.splitlines() if '"ready"' in line]
        return one, check("up", json.loads(ready))["url"]

    yield start
    for one in started:
        one.end()


def child(process, entry):
    (found,) = [one for one in process.nodes() if f'"{entry}"' in one.cmdline()[-1]]
    return found


@pytest.mark.slow
def test_it_restarts_what_dies_and_lets_running_tasks_finish(up, tmp_path):
    process, url = up("shop:app")
    source = tmp_path / "app/shop.py"
    process.printed("Tasks: shop.work")
    source.write_text("def (")
    child(process, "command_line").kill()
    process.printed("worker exited (status 2)")
    with taskq.Client(url) as client:
        task_id = client.submit("default", b"", name="shop.work").id
    source.write_text(APP)
    process.printed("working")
    child(process, "broker").kill()
    until(lambda: process.log.count('"serving"') == 2)
    process.process.terminate()
    process.printed("waiting for running tasks")
    child(process, "broker").kill()
    (tmp_path / "app/go").touch()
    assert process.process.wait(40) == 0

    process, url = up("shop:app")
    with taskq.Client(url) as client:
        assert (client.status(task_id).attempt, client.result(task_id, timeout=30)) == (1, b"7")
    process.stop()


@pytest.mark.slow
@pytest.mark.parametrize("nodes", ["1", "3"])
def test_an_app_that_cannot_be_loaded_ends_it(up, nodes):
    process, _ = up("shop:ap", "--nodes", nodes)
    assert process.process.wait(40) == 2
    assert "Cannot load shop:ap" in process.log


@pytest.mark.parametrize(
    ("words", "variables", "code", "text"),
    [
        ("shop:app", {"TASKQ_BROKER__HOST": "0.0.0.0"}, 1, "without API keys"),
        ("shop:app", {"TASKQ_API__HOST": "::"}, 1, "api.host is ::"),
        ("shop:app", {"TASKQ_MONITORING__HOST": "example.com"}, 1, "without API keys"),
        ("shop:app", keys("admin"), 1, "The worker needs a key"),
        ("shop:app", keys("admin") | {"TASKQ_API_KEY": "other"}, 1, "The worker needs a key"),
        ("shop:app", keys("viewer") | {"TASKQ_API_KEY": "key"}, 1, "The worker needs a key"),
        ("shop:app --config missing.yaml", {}, 1, "missing.yaml"),
        ("shop:app --port BUSY", {}, 1, "in use"),
        ("shop:app --reload", {}, 2, "taskq dev"),
        ("shop:app --url taskq://127.0.0.1:1", {}, 2, "starts its own broker"),
        ("--config taskq.yaml", {}, 2, "taskq broker --config"),
        ("--node 3", {}, 2, "--nodes"),
    ],
)
def test_mistakes_start_nothing(words, variables, code, text, tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)
    for name, value in {"TASKQ_BROKER__PORT": "0", **variables}.items():
        monkeypatch.setenv(name, value)
    with socket.create_server(("127.0.0.1", 0)) as busy:
        assert run(["up", *words.replace("BUSY", str(busy.getsockname()[1])).split()]) == code
    assert text in capfd.readouterr().err
    assert list(tmp_path.iterdir()) == []
