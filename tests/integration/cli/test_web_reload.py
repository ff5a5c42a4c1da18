"""A reload of `taskq up --web` replaces the worker and then the web server, in real processes."""

import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from chaos.ports import free_port
from tests.integration.cli.web_site import SHOP, WebSite

pytestmark = [pytest.mark.slow, pytest.mark.timeout(180)]

SERVER = "uvicorn shop:web"
VIEWS = """
@web.get("/release")
def release_view():
    return {release}

@web.get("/slow-result")
def slow_result_view():
    wait_for_file("request-may-end")
    return double.submit(21).result(timeout=50)
"""
BROKEN_SERVER = """
import sys
if "uvicorn" in sys.argv[0]:
    raise RuntimeError("no templates")
"""
PORT_IN_WORKER = """
import socket, sys
if "uvicorn" not in sys.argv[0]:
    listener = socket.create_server(("127.0.0.1", {port}))
"""
OPTIONAL_PORT_IN_WORKER = """
import contextlib, socket, sys
if "uvicorn" not in sys.argv[0]:
    with contextlib.suppress(OSError):
        listener = socket.create_server(("127.0.0.1", {port}))
"""


@pytest.fixture
def site(tmp_path):
    with closing(WebSite(tmp_path)) as web_site:
        yield web_site


def write_release(site, release, code=""):
    (site.folder / "shop.py").write_text(SHOP + VIEWS.format(release=release) + code)


def start(site, code=""):
    write_release(site, 1, code)
    site.start("up", "shop:app", "--executor=thread", PYTHONDONTWRITEBYTECODE="1")
    site.wait_until_tasks_run()


def exit_code_of(site, reload):
    site.until(lambda: reload.process.poll() is not None)
    return reload.process.returncode


def test_a_request_that_waits_for_a_task_finishes_before_the_restart(site):
    start(site)
    write_release(site, 2)
    with ThreadPoolExecutor() as threads:
        request = threads.submit(site.get, "/slow-result")
        try:
            site.wait_for_log("waiting for request-may-end")
            reload = site.begin_reload()
            site.wait_for_log("Waiting for connections to close")
            assert reload.process.poll() is None
        finally:
            (site.folder / "request-may-end").touch()
        assert request.result() == 42
    assert exit_code_of(site, reload) == 0
    assert f"port {site.port}" in reload.log
    assert site.get("/release") == 2


def test_only_a_worker_that_starts_has_the_server_restarted(site):
    start(site)
    server = site.child(SERVER)
    write_release(site, 2, "import missing_module")
    assert exit_code_of(site, site.begin_reload()) == 1
    assert site.get("/release") == 1
    assert site.child(SERVER) == server

    write_release(site, 3)
    site.command.process.send_signal(signal.SIGHUP)
    site.until(lambda: site.get("/release") == 3)


def test_sighup_restarts_the_server_if_the_old_worker_had_to_exit_first(site):
    port_in_worker = PORT_IN_WORKER.format(port=free_port())
    start(site, port_in_worker)
    write_release(site, 2, port_in_worker)
    site.command.process.send_signal(signal.SIGHUP)
    site.until(lambda: site.get("/release") == 2)
    assert "needs a port or a lock" in site.command.log


def test_a_reload_that_is_repeated_for_a_port_restarts_the_server_once(site):
    start(site, OPTIONAL_PORT_IN_WORKER.format(port=free_port()))
    assert exit_code_of(site, site.begin_reload()) == 0
    site.until(lambda: site.command.log.count("The old one finishes its tasks") == 2)
    site.command.process.terminate()
    assert site.wait_for_exit() == 0
    assert site.command.log.count("Restarting the web server") == 1


def test_a_server_that_does_not_start_fails_the_reload_and_can_be_rolled_back(site):
    start(site)
    broker = site.child('"broker"')
    write_release(site, 2, BROKEN_SERVER)
    reload = site.begin_reload()
    assert exit_code_of(site, reload) == 1
    assert "RuntimeError: no templates" in reload.log
    assert len(site.events("reload_failed")) == 1
    site.wait_for_log("Restarting web server.")

    write_release(site, 1)
    assert exit_code_of(site, site.begin_reload()) == 0
    assert site.get("/release") == 1
    assert site.get("/double?number=21") == 42
    assert site.child('"broker"') == broker


def test_a_stop_during_the_restart_finishes_the_request_and_starts_no_server(site):
    start(site)
    with ThreadPoolExecutor() as threads:
        request = threads.submit(site.get, "/slow-request")
        try:
            site.wait_for_log("waiting for request-may-end")
            reload = site.begin_reload()
            site.wait_for_log("Waiting for connections to close")
            site.command.process.terminate()
            assert exit_code_of(site, reload) == 1
        finally:
            (site.folder / "request-may-end").touch()
        assert request.result() is not None
    assert site.wait_for_exit() == 0
    assert site.command.log.count("Starting the web server") == 1
