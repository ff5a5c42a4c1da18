"""How the web server is restarted, with real servers but without a broker or a worker."""

import contextlib
import math
import os
import shlex
import sys

import httpx
import pytest

from chaos.ports import free_port
from taskq.cli.local.reload.reload_socket import FAILURE, PROGRESS, SUCCESS, Notice
from taskq.cli.local.web import web_server, web_start
from taskq.cli.local.web.web_command import WebCommand
from taskq.cli.local.web.web_reload import WebReloader
from taskq.cli.local.web.web_server import WebServer
from taskq.cli.stopping import StopSignals
from taskq.cli.terminal.output import Events
from tests.integration.docs.conftest import beside
from tests.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="sockets are found in /proc"),
]

APP = """
import os, signal, sys, time
from wsgiref.simple_server import make_server

def wait_for_file(name):
    print("waiting for", name, file=sys.stderr, flush=True)
    while not os.path.exists(name):
        time.sleep(0.02)

{code}

def wsgi(environ, start_response):
    start_response("200 OK", [])
    return [b"{release}"]

async def asgi(scope, receive, send):
    await send({{"type": "http.response.start", "status": 200}})
    await send({{"type": "http.response.body", "body": b"{release}"}})

if __name__ == "__main__":
    make_server("127.0.0.1", int(os.environ["SITE_PORT"]), wsgi).serve_forever()
"""
MANAGE = """
import django.conf, django.core.management
import shop
django.conf.settings.configure(SECRET_KEY="key", DEBUG=True, WSGI_APPLICATION="shop.wsgi")
django.core.management.execute_from_command_line()
"""
PLAIN = "python shop.py"
GUNICORN = "gunicorn shop:wsgi --workers 2 --bind 127.0.0.1:{port}"
UVICORN = "uvicorn shop:asgi --lifespan off --workers 2 --port {port}"
BROKEN = "raise RuntimeError('no templates')"
IGNORES_SIGTERM = "signal.signal(signal.SIGTERM, signal.SIG_IGN)"
# The server finishes a request at SIGTERM, until the test creates a file.
DRAINS = """
def drain(*_):
    wait_for_file("../may-exit")
    os._exit(0)
signal.signal(signal.SIGTERM, drain)
"""


class Request:
    """Records what a `taskq reload` is told."""

    def __init__(self):
        self.timeout_secs = math.inf
        self.notices = []

    def tell(self, event, message):
        self.notices.append(Notice(event, message))

    @property
    def outcome(self):
        return next((notice for notice in self.notices if notice.event != PROGRESS), None)


class Releases:
    """Releases behind the link `current`, and the supervised server that runs them."""

    def __init__(self, home, cleanup, monkeypatch):
        self.home = home
        self.port = free_port()
        self._cleanup = cleanup
        self._monkeypatch = monkeypatch

    def deploy(self, release, code=""):
        """Writes a release, and points the link at it."""
        folder = self.home / release
        folder.mkdir()
        (folder / "shop.py").write_text(APP.format(release=release, code=code))
        (folder / "manage.py").write_text(MANAGE)
        (folder / "bin").mkdir()
        (folder / "bin/serve").write_text(f"#!/bin/sh\nexec python {folder}/shop.py\n")
        (folder / "bin/serve").chmod(0o755)
        self.link(release)

    def link(self, release):
        (self.home / "next").symlink_to(release)
        (self.home / "next").replace(self.home / "current")

    def start(self, command, code=""):
        """Starts the release r1, without waiting for it."""
        self.deploy("r1", code)
        self._monkeypatch.chdir(self.home / "current")
        self._monkeypatch.setenv("PATH", f"{self.home}/r1/bin:{beside()}")
        arguments = shlex.split(command.format(port=self.port, home=self.home))
        variables = {"SITE_PORT": str(self.port), "HOME": str(self.home)}
        web = WebCommand(arguments, os.environ | variables)
        events = Events(as_json=False)
        stop_signals = StopSignals()
        self.server = WebServer(web, "", lambda: None, events, stop_signals, self._cleanup)
        self._cleanup.callback(lambda: self.server.process.close())  # noqa: PLW0108 - the latest
        self.reloader = WebReloader(self.server, events, stop_signals)

    def serve(self, command=PLAIN, code=""):
        self.start(command, code)
        self.until(lambda: self.page() == "r1")

    def begin_reload(self):
        request = Request()
        self.reloader.begin(request)
        return request

    def outcome_of(self, request):
        self.until(lambda: request.outcome)
        return request.outcome

    def reload(self):
        return self.outcome_of(self.begin_reload())

    def page(self):
        try:
            return httpx.get(f"http://127.0.0.1:{self.port}", timeout=50).text
        except httpx.TransportError:
            return None

    def until(self, condition):
        def poll_and_check():
            self.reloader.poll()
            return condition()

        until(poll_and_check, within_secs=55)

    def wait_for_errors(self, text):
        self.until(lambda: text in self.server.process.last_errors())


@pytest.fixture
def releases(tmp_path, monkeypatch):
    monkeypatch.setattr(web_start, "SETTLE_SECS", 0)
    with contextlib.ExitStack() as cleanup:
        yield Releases(tmp_path, cleanup, monkeypatch)


@pytest.mark.parametrize(
    "command",
    [
        pytest.param(GUNICORN, id="gunicorn"),
        pytest.param(f"{GUNICORN} --threads 2", id="gunicorn with threads"),
        pytest.param(UVICORN, id="uvicorn"),
        pytest.param("python manage.py runserver --skip-checks {port}", id="runserver"),
        pytest.param(f"sh -c '{PLAIN}; echo done'", id="shell"),
        pytest.param("serve", id="program on PATH"),
        pytest.param("bin/serve", id="relative program"),
        pytest.param("{home}/current/bin/serve", id="program behind the link"),
        pytest.param("{home}/r1/bin/serve", id="program in the first release"),
        pytest.param("sh -c 'cd {home}/r1 && python shop.py'", id="shell in the first release"),
    ],
)
def test_the_new_release_serves_when_the_reload_succeeds(releases, command):
    releases.serve(command)
    releases.deploy("r2")
    assert releases.reload().event == SUCCESS
    assert releases.page() == "r2"


def test_gunicorn_fails_if_its_workers_cannot_import_the_app(releases):
    releases.serve(GUNICORN)
    releases.deploy("r2", BROKEN)
    outcome = releases.reload()
    assert outcome.event == FAILURE
    assert "RuntimeError: no templates" in outcome.message


def test_uvicorn_times_out_while_it_keeps_replacing_broken_workers(releases):
    releases.serve(UVICORN)
    releases.deploy("r2", BROKEN)
    request = releases.begin_reload()
    releases.wait_for_errors("RuntimeError: no templates")
    request.timeout_secs = 0
    assert releases.outcome_of(request).event == FAILURE


@pytest.mark.parametrize("address", ["127.0.0.1:{port}", "unix:site.sock"])
def test_a_server_that_listens_but_does_not_accept_times_out_and_is_left_to_start(
    releases, address
):
    releases.start(f"gunicorn shop:wsgi --bind {address}", "open('../r1-runs', 'w').close()")
    releases.until((releases.home / "r1-runs").exists)
    releases.deploy("r2", "wait_for_file('may-start'); print('imported', file=sys.stderr)")
    request = releases.begin_reload()
    releases.wait_for_errors("waiting for may-start")
    request.timeout_secs = 0
    assert releases.outcome_of(request).event == FAILURE

    (releases.home / "r2/may-start").touch()
    releases.wait_for_errors("imported")
    releases.deploy("r3")
    assert releases.reload().event == SUCCESS


def test_a_server_that_dies_after_its_first_request_fails(releases, monkeypatch):
    monkeypatch.setattr(web_start, "SETTLE_SECS", math.inf)
    releases.serve()
    releases.deploy("r2")
    request = releases.begin_reload()
    releases.until(lambda: releases.page() == "r2")
    releases.server.process.kill()
    assert releases.outcome_of(request).event == FAILURE
    releases.until(lambda: releases.page() == "r2")


def test_a_missing_program_fails_and_is_tried_again(releases):
    releases.serve("bin/serve")
    releases.deploy("r2")
    (releases.home / "r2/bin/serve").unlink()
    outcome = releases.reload()
    assert outcome.event == FAILURE
    assert "bin/serve" in outcome.message
    releases.link("r1")
    releases.until(lambda: releases.page() == "r1")


def test_a_second_server_without_a_port_fails_like_the_first(releases, monkeypatch):
    monkeypatch.setattr(web_start, "UNSURE_SECS", 0)
    releases.serve()
    for release in ("r2", "r3"):
        releases.deploy(release, f"wait_for_file('{release}-may-start')")
        request = releases.begin_reload()
        releases.wait_for_errors(f"{release}-may-start")
        request.timeout_secs = 0
        assert releases.outcome_of(request).event == FAILURE


def test_a_program_that_never_listens_only_has_to_run(releases, monkeypatch):
    monkeypatch.setattr(web_start, "UNSURE_SECS", 0)
    releases.start("sleep 600")
    old = releases.server.process
    assert releases.reload().event == SUCCESS
    assert old.status is not None
    assert releases.server.process.status is None


def test_a_server_that_ignores_sigterm_is_killed(releases, monkeypatch):
    monkeypatch.setattr(web_server, "STOP_SECS", 0)
    releases.serve(code=IGNORES_SIGTERM)
    releases.deploy("r2")
    request = releases.begin_reload()
    assert releases.outcome_of(request).event == SUCCESS
    assert any("killed" in notice.message for notice in request.notices)
    assert releases.page() == "r2"


def test_a_release_that_was_only_linked_during_the_restart_is_not_started(releases):
    releases.serve(code=DRAINS)
    releases.deploy("r2")
    request = releases.begin_reload()
    releases.deploy("r3")
    (releases.home / "may-exit").touch()
    assert releases.outcome_of(request).event == SUCCESS
    assert releases.page() == "r2"


def test_a_later_reload_takes_over_while_requests_finish(releases):
    releases.serve(code=DRAINS)
    old = releases.server.process
    releases.deploy("r2")
    first = releases.begin_reload()
    releases.deploy("r3")
    second = releases.begin_reload()
    assert first.outcome.event == FAILURE
    (releases.home / "may-exit").touch()
    assert releases.outcome_of(second).event == SUCCESS
    assert old.status == 0
    assert releases.page() == "r3"


def test_a_later_reload_replaces_a_server_that_is_starting(releases):
    releases.serve()
    releases.deploy("r2", "wait_for_file('may-start')")
    first = releases.begin_reload()
    releases.wait_for_errors("may-start")
    releases.deploy("r3")
    assert releases.reload().event == SUCCESS
    assert first.outcome.event == FAILURE
    assert releases.page() == "r3"
