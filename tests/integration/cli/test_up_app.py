"""`taskq up MODULE:APP`, in real processes."""

import json
import os
import shutil
import signal
import socket
import subprocess
from pathlib import Path

import pytest

import taskq
from chaos.ports import free_port
from taskq.cli.local import up as up_module
from taskq.cli.local.processes.working_folder import WorkingFolder
from taskq.cli.main import run
from taskq.client.network.credential import hash_of
from tests.integration.examples.conftest import EXAMPLES, PROGRAMS, Started
from tests.unit.cli.documented import check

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
    (tmp_path / "first").mkdir()
    (tmp_path / "app").symlink_to("first")
    (tmp_path / "app/shop.py").write_text(APP)
    started = []

    def start(*words, port=0):
        command = [*PROGRAMS["taskq"], "up", *words, f"--port={port}", "--json", "--data=../data"]
        environment = os.environ | {
            "TASKQ_MONITORING__PROMETHEUS_PORT": "0",
            "PWD": str(tmp_path / "app"),
        }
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
def test_it_restarts_what_dies(up, tmp_path):
    process, url = up("shop:app", "--executor", "thread")
    source = tmp_path / "app/shop.py"
    (tmp_path / "app/go").touch()
    process.printed("Tasks: shop.work")
    source.write_text("def (")
    broker = child(process, "broker")
    child(process, "worker").kill()
    with taskq.Client(url) as client:
        handle = client.submit("default", b"", name="shop.work", delay=1)
        broker.kill()
        process.printed("worker exited (status 2)")
        source.write_text(APP)
        assert handle.result(timeout=40) == b"7"
    process.stop()


@pytest.mark.slow
def test_tasks_finish_after_a_sigterm_to_all_processes(up, tmp_path):
    process, url = up("shop:app", "--concurrency", "1")
    with taskq.Client(url) as client:
        client.submit("default", b"", name="shop.work")
    process.printed("working")
    process.process.terminate()
    process.printed("waiting for running tasks")
    for one in process.nodes():
        one.terminate()
    process.printed("broker exited")
    (tmp_path / "app/go").touch()
    assert process.process.wait(30) == 0
    assert '"completed":1' in process.log.replace(" ", "")


@pytest.mark.slow
def test_sighup_loads_the_next_release(up, tmp_path):
    (tmp_path / "taskq.yaml").write_text("worker: {concurrency: 1}")
    process, url = up("shop:app", "--config", "../taskq.yaml", "--executor=thread")
    process.printed("1 at a time")
    with taskq.Client(url) as client:
        client.submit("default", b"", name="shop.work")
    process.printed("working")
    (tmp_path / "second").mkdir()
    (tmp_path / "second/shop.py").write_text(APP.replace("work(", "play("))
    (tmp_path / "app").unlink()
    (tmp_path / "app").symlink_to("second")
    process.process.send_signal(signal.SIGHUP)
    process.printed("Tasks: shop.play")
    assert process.log.count('"serving"') == 1
    (tmp_path / "first/go").touch()
    process.stop()
    assert '"completed":1' in process.log.replace(" ", "")


@pytest.mark.slow
def test_a_copy_with_tls_does_not_work_for_production(up, tmp_path, monkeypatch):
    assert run(["certs", "init", str(tmp_path), "--node", "node1=127.0.0.1"]) == 0
    port = free_port()
    monkeypatch.setenv("TASKQ_CA_FILE", str(tmp_path / "ca.pem"))
    monkeypatch.setenv("TASKQ_BROKER__ADVERTISE", f"127.0.0.1:{port}")
    monkeypatch.setenv("TASKQ_API__ENABLE_TLS", "true")
    monkeypatch.setenv("TASKQ_API__CERT_FILE", str(tmp_path / "node1.pem"))
    monkeypatch.setenv("TASKQ_API__KEY_FILE", str(tmp_path / "node1.key"))
    production, _ = up("shop:app", "--executor=thread", port=port)
    drill = [*PROGRAMS["taskq"], "up", "shop:app", "--port=0", "--data=../copy"]
    ended = subprocess.run(drill, cwd=tmp_path / "app", capture_output=True, text=True, timeout=40)
    assert "Another cluster answers" in ended.stderr
    production.stop()


@pytest.mark.slow
def test_a_django_project(up, tmp_path):
    shutil.copytree(EXAMPLES / "django_signup", tmp_path / "app", dirs_exist_ok=True)
    process, _ = up("manage.py", "--concurrency=1")
    process.printed("Tasks: ")
    process.stop()


@pytest.mark.slow
@pytest.mark.parametrize("nodes", ["1", "3"])
def test_an_app_that_cannot_be_loaded_ends_it(up, nodes):
    process, _ = up("shop:ap", "--nodes", nodes)
    assert process.process.wait(40) == 2
    assert "Cannot load shop:ap" in process.log


@pytest.mark.slow
def test_a_broker_in_service_starts_in_spite_of_a_broken_app(up, tmp_path):
    process, url = up("shop:app", "--executor", "thread")
    with taskq.Client(url) as client:
        client.submit("mails", b"")
    process.stop()
    (tmp_path / "app/shop.py").write_text("def (")
    process, url = up("shop:app")
    process.printed("Restarting worker")
    with taskq.Client(url) as client:
        client.submit("mails", b"")
    process.stop()


@pytest.mark.parametrize(
    ("words", "variables", "code", "text"),
    [
        ("shop:app", {"TASKQ_BROKER__HOST": "0.0.0.0"}, 1, "without API keys"),
        ("shop:app", {"TASKQ_API__HOST": "::"}, 1, "api.host is ::"),
        ("shop:app", {"TASKQ_MONITORING__HOST": "example.com"}, 1, "without API keys"),
        ("shop:app", keys("admin"), 1, "needs an API key"),
        ("shop:app", keys("admin") | {"TASKQ_API_KEY": "other"}, 1, "not one of"),
        ("shop:app", keys("viewer") | {"TASKQ_URL": "taskq://key@a"}, 1, "role viewer"),
        ("shop:app --config missing.yaml", {}, 1, "missing.yaml"),
        ("shop:app --port BUSY", {}, 1, "in use"),
        ("shop:app --reload", {}, 2, "taskq dev"),
        ("shop:app --url taskq://127.0.0.1:1", {}, 2, "starts its own broker"),
        ("--config taskq.yaml", {}, 2, "taskq broker --config"),
        ("--preload", {}, 2, "is for an app"),
        ("shop:app --dat here", {}, 2, "--data"),
        ("manage.py", {}, 2, "no file manage.py"),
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


@pytest.fixture
def releases(tmp_path, monkeypatch):
    for folder in ("releases/1/site", "releases/2/site", "shared"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "releases/1/site/kept").symlink_to(tmp_path / "shared")

    def enter(link, folder, *, has_pwd):
        (tmp_path / link).symlink_to("releases/1")
        monkeypatch.chdir(tmp_path / link / folder)
        monkeypatch.setenv("PWD", str(tmp_path / link / folder) if has_pwd else "/")

    return enter


@pytest.mark.parametrize("words", [[], ["--data", "var/tasks"], ["--nodes", "3"]])
@pytest.mark.parametrize(
    ("link", "folder", "has_pwd"),
    [("live", "", True), ("current", "", False), ("current", "site", True)],
)
def test_tasks_are_not_put_into_a_release(releases, link, folder, has_pwd, words, capfd):
    releases(link, folder, has_pwd=has_pwd)
    assert run(["up", "shop:app", "--port=0", *words]) == 1
    error = capfd.readouterr().err
    assert f"{link} is a link" in error
    assert "with --data" in error


@pytest.mark.parametrize(("link", "has_pwd"), [("home", True), ("current", False)])
def test_paths_follow_a_deploy(releases, link, has_pwd, tmp_path):
    releases(link, "site", has_pwd=has_pwd)
    folder = WorkingFolder()
    assert folder.checked_data_folder(Path("kept/data")) == tmp_path / "shared/data"
    if link == "home":
        assert folder.checked_data_folder(Path("data")) == tmp_path / "releases/1/site/data"
    (tmp_path / link).unlink()
    (tmp_path / link).symlink_to("releases/2")
    assert folder.path.resolve() == tmp_path / "releases/2/site"
    assert folder.follow(f"{tmp_path}/releases/1/src") == f"{tmp_path}/releases/2/src"
    assert folder.follow(f"{tmp_path}/releases/10") == f"{tmp_path}/releases/10"


def test_the_environment_follows_the_link_in_the_path_of_the_command(tmp_path, monkeypatch):
    (tmp_path / "env").symlink_to("env-1")
    monkeypatch.setattr("sys.prefix", str(tmp_path / "env-1"))
    monkeypatch.setattr("sys.argv", [str(tmp_path / "env/bin/taskq")])
    folder = WorkingFolder()
    (tmp_path / "env").unlink()
    (tmp_path / "env").symlink_to("env-2")
    assert folder.follow(f"{tmp_path}/env-1/bin/python") == f"{tmp_path}/env-2/bin/python"
    monkeypatch.setattr("sys.executable", f"{tmp_path}/env-1/bin/python3.11")
    monkeypatch.setenv("PATH", f"{tmp_path}/env-1/bin:/bin")
    assert folder.python() == f"{tmp_path}/env-2/bin/python"
    assert folder.variables()["PATH"] == f"{tmp_path}/env-2/bin:/bin"


def test_a_release_is_recognised_from_outside(releases, tmp_path, monkeypatch, capfd):
    releases("current", "", has_pwd=False)
    monkeypatch.chdir(tmp_path)
    assert run(["up", "shop:app", "--port=0", "--data=current/data"]) == 1
    assert "current is a link" in capfd.readouterr().err


def test_sighup_is_a_deploy_again_a_while_after_a_logout(monkeypatch):
    terminal = [True]
    monkeypatch.setattr("cluster.early_signals.has_terminal", lambda: bool(terminal))
    is_hang_up = up_module._hang_up_detector()
    assert not is_hang_up()
    terminal.clear()
    assert is_hang_up()
    monkeypatch.setattr(up_module, "HANG_UP_SECS", 0)
    assert not is_hang_up()


def test_a_link_to_a_missing_disk_starts_no_empty_broker(tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "data").symlink_to("disk/tasks")
    assert run(["up", "shop:app", "--port=0"]) == 1
    assert "mounted" in capfd.readouterr().err


def test_the_project_keeps_its_own_folder_data(tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "data").mkdir()
    (tmp_path / "data/prices.csv").touch()
    assert run(["up", "shop:app", "--port=0"]) == 1
    assert "has other files" in capfd.readouterr().err
