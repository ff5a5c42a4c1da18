"""`--web` runs a web server beside the broker and the worker, in real processes."""

import json
import os
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import httpx
import psutil
import pytest

from taskq.cli.main import run
from taskq.client.network.credential import hash_of
from tests.integration.cli.web_site import SHOP, UVICORN, WebSite, command_line_of
from tests.integration.examples.conftest import EXAMPLES

# These texts identify the children of `taskq up` by their command lines.
SERVER = "uvicorn shop:web"
WORKER = '"worker"'
BROKER = '"broker"'
GUARD = "process_group.py"

WITH_WORKERS = f"{UVICORN} --workers 2"
# The shell stays the server's parent, and does not forward signals.
IN_A_SHELL = f"sh -c '{UVICORN}; echo done'"
AS_PROCESS_1 = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"]
IN_OWN_NETWORK = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="a namespace needs root")


@pytest.fixture
def site(tmp_path):
    with closing(WebSite(tmp_path)) as web_site:
        yield web_site


def keys(**roles_by_key):
    entries = [{"role": role, "hash": hash_of(key)} for key, role in roles_by_key.items()]
    return {"TASKQ_AUTH__ENABLED": "true", "TASKQ_AUTH__API_KEYS": json.dumps(entries)}


def kill_each_child(site, up):
    """Kills the children of the process `up` in turn, and checks that the others continue."""
    for victim in (SERVER, WORKER, BROKER):
        others = {name: site.child(name, up) for name in {SERVER, WORKER, BROKER} - {victim}}
        process = site.child(victim, up)
        process.kill()
        site.until(lambda: not process.is_running())  # noqa: B023 - it is called at once
        site.wait_until_tasks_run()
        assert {name: site.child(name, up) for name in others} == others


@pytest.mark.slow
def test_the_site_survives_the_death_of_each_process(site):
    site.start("up", "shop:app", "--preload")
    site.wait_until_tasks_run()
    kill_each_child(site, psutil.Process(site.command.process.pid))
    server = site.child(SERVER)
    site.child(GUARD).kill()
    assert site.get("/crash") == "failed"
    assert site.child(SERVER) == server
    site.command.process.terminate()
    assert site.wait_for_exit() == 0
    messages = [event["message"] for event in site.events("web")]
    assert messages[1:] == ["web server exited (signal 9).", "Restarting web server."]


@pytest.mark.root
@needs_root
def test_as_process_1_it_reaps_orphans_and_stops_at_sigterm(site):
    site.start("up", "shop:app", "--preload", web=WITH_WORKERS, wrapper=AS_PROCESS_1)
    site.wait_until_tasks_run()
    up = site.child("taskq.cli")
    kill_each_child(site, up)
    site.get("/orphan")
    site.until(lambda: all(map(command_line_of, up.children())))  # A zombie has no command line.
    up.terminate()
    assert site.wait_for_exit() == 0
    for name in ("web server", "worker", "broker"):
        assert f"{name} exited (signal 9)" in site.command.log


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "web"),
    [("up", UVICORN), ("up", IN_A_SHELL), ("up --nodes=3", WITH_WORKERS), ("dev", UVICORN)],
)
def test_requests_and_tasks_finish_before_the_broker_stops(site, words, web):
    site.start(*words.split(), "shop:app", "--executor=thread", web=web)
    site.wait_until_tasks_run()
    site.get("/slow-task")
    with ThreadPoolExecutor() as threads:
        request = threads.submit(site.get, "/slow-request")
        try:
            site.wait_for_log("waiting for task-may-end")
            site.wait_for_log("waiting for request-may-end")
            site.command.process.terminate()
            # Both are asked to stop while the other is still busy.
            site.wait_for_log("waiting for running tasks")
            site.wait_for_log("Waiting for connections to close")
            (site.folder / "task-may-end").touch()
            site.wait_for_log('"completed"')
        finally:
            (site.folder / "request-may-end").touch()
        assert request.result() is not None  # The request has submitted a task.
    assert site.wait_for_exit() == 0
    assert '"failed":0,"dropped":0' in site.command.log.replace(" ", "")


@pytest.mark.slow
def test_a_second_signal_ends_a_request_that_hangs(site):
    site.start("up", "shop:app", "--executor=thread")
    site.wait_until_tasks_run()
    with ThreadPoolExecutor() as threads:
        request = threads.submit(site.get, "/slow-request")
        site.wait_for_log("waiting for request-may-end")
        site.command.process.send_signal(signal.SIGINT)
        site.wait_for_log("Waiting for connections to close")
        site.command.process.send_signal(signal.SIGINT)
        assert site.wait_for_exit() == 0
        assert request.result() is None


@pytest.mark.slow
@pytest.mark.parametrize(("command", "web"), [("up", WITH_WORKERS), ("dev", IN_A_SHELL)])
def test_no_process_outlives_a_killed_command(site, command, web):
    site.start(command, "shop:app", "--executor=thread", web=web)
    site.wait_until_tasks_run()
    site.command.process.kill()
    assert site.wait_for_exit() == -signal.SIGKILL


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_a_server_with_several_processes_is_replaced_whole(site, number):
    site.start("up", "shop:app", "--executor=thread", web=WITH_WORKERS)
    site.wait_until_tasks_run()
    server = site.child(SERVER)
    family = {server.pid, *(child.pid for child in server.children())}
    server.send_signal(number)
    site.until(lambda: family.isdisjoint(site.processes()))
    site.wait_until_tasks_run()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "web"),
    [("up", "uvicorn shop:wep --port {port}"), ("up", "true"), ("dev", "sh -c 'exit 3'")],
)
def test_a_server_that_cannot_start_ends_the_command(site, command, web):
    site.start(command, "shop:app", "--executor=thread", web=web)
    assert site.wait_for_exit() == 2
    assert "The web server did not start (status " in site.command.log


@pytest.mark.slow
def test_dev_leaves_reloading_to_the_server(site):
    site.start("dev", "shop:app", "--executor=thread")
    site.wait_until_tasks_run()
    server = site.child(SERVER)
    (site.folder / "shop.py").write_text(SHOP.replace("2 * number", "number + 1000"))
    site.until(lambda: site.get("/double?number=1") == 1001)
    assert site.child(SERVER) == server
    server.kill()
    site.wait_for_log("Restarting web server.")
    site.until(lambda: site.get("/double?number=1") == 1001)


@pytest.mark.slow
def test_the_server_gets_the_key_from_the_url_but_not_the_key_of_the_relay(site):
    (site.folder / "taskq.yaml").write_text("worker: {max_inactivity_secs: 90}")
    url = "taskq://secret@127.0.0.1:1"
    site.start("up", "shop:app", "--config=taskq.yaml", TASKQ_URL=url, **keys(secret="admin"))
    site.wait_until_tasks_run()
    environment = site.get("/environment")
    assert environment["TASKQ_URL"] == site.events("ready")[0]["url"]
    assert [name for name in environment if name.startswith(("TASKQ_UP", "TASKQ_WORKER"))] == []


@pytest.mark.slow
def test_the_server_submits_with_the_key_of_the_worker(site):
    site.start("up", "shop:app", "--executor=thread", TASKQ_API_KEY="work", **keys(work="worker"))
    site.wait_until_tasks_run()


@pytest.mark.slow
def test_the_server_can_have_a_key_of_its_own(site):
    web = f"env TASKQ_API_KEY=submit {UVICORN}"
    variables = keys(work="worker", submit="producer")
    site.start("up", "shop:app", "--executor=thread", web=web, TASKQ_API_KEY="work", **variables)
    site.wait_until_tasks_run()
    assert site.get("/environment")["TASKQ_API_KEY"] == "submit"


@pytest.mark.root
@needs_root
@pytest.mark.parametrize(
    ("command", "web", "variables"),
    [
        ("up", "sh -c 'uvicorn shop:web --port $PORT'", {"PORT": "8080"}),
        ("up", "uvicorn shop:web --port 8080", {}),
        ("dev", "uvicorn shop:web --port 8080", {}),
    ],
)
def test_the_web_ui_leaves_port_8080_to_the_server(site, command, web, variables):
    variables = variables | {"TASKQ_API__ENABLE_REST": "true"}
    site.start(
        command, "shop:app", "--executor=thread", web=web, wrapper=IN_OWN_NETWORK, **variables
    )
    site.wait_for_log("Uvicorn running on http://127.0.0.1:8080")
    (ready,) = site.events("ready")
    page = ready["page"] if command == "dev" else ready["nodes"][0]["rest"]
    assert page.startswith("http://127.0.0.1:")
    assert not page.endswith(":8080")


@pytest.mark.slow
def test_a_django_site_under_gunicorn_submits_to_the_broker(site):
    shutil.copytree(EXAMPLES / "django_signup", site.folder, dirs_exist_ok=True)
    (site.folder / "wsgi.py").write_text(
        "from django.core.wsgi import get_wsgi_application\napplication = get_wsgi_application()"
    )
    web = "gunicorn wsgi --workers 2 --bind 127.0.0.1:{port}"
    subprocess.run([sys.executable, "manage.py", "migrate"], cwd=site.folder, check=True)
    site.start("up", "manage.py", web=web, DJANGO_SETTINGS_MODULE="signup.settings")
    site.wait_for_log("Listening at")
    user = {"name": "ann", "email": "ann@example.org"}
    httpx.post(f"http://127.0.0.1:{site.port}/users", data=user, timeout=50).raise_for_status()
    site.until(lambda: list(site.folder.glob("mails/*")))
    site.command.process.terminate()
    assert site.wait_for_exit() == 0


@pytest.mark.parametrize(
    ("words", "variables", "code", "text"),
    [
        (["up", "--web", "true"], {}, 2, "--web is for an app"),
        (["up", "shop:app", "--web", " "], {}, 2, "the command is empty"),
        (["up", "shop:app", "--web", "true 'open"], {}, 2, "No closing quotation"),
        (["up", "shop:app", "--web", "true && true"], {}, 2, "No shell runs the command"),
        (["up", "shop:app", "--web", "DEBUG=1 true"], {}, 2, "No shell runs the command"),
        (["dev", "shop:app", "--web", "uvicron"], {}, 2, "no executable program uvicron"),
        (
            ["up", "shop:app", "--web", "true"],
            {"PORT": "7100", "TASKQ_API__ENABLE_REST": "true", "TASKQ_API__REST_PORT": "7100"},
            1,
            "Port 7100 is for the web server. Set api.rest_port",
        ),
    ],
)
def test_a_mistake_starts_nothing(words, variables, code, text, tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)
    for name, value in {"TASKQ_BROKER__PORT": "0", **variables}.items():
        monkeypatch.setenv(name, value)
    assert run(words) == code
    assert text in capfd.readouterr().err
    assert list(tmp_path.iterdir()) == []


def test_windows_refuses_the_option(monkeypatch, capfd):
    run(["dev", "--help"])  # Imports the command before the platform changes.
    monkeypatch.setattr(sys, "platform", "win32")
    assert run(["dev", "shop:app", "--web", "true"]) == 2
    assert "not available on Windows" in capfd.readouterr().err
