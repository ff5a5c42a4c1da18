"""When a new web server counts as started. The sockets are real, and the time is given."""

import contextlib
import os
import socket
import sys

import pytest

from taskq.cli.local.web.web_command import WebCommand
from taskq.cli.local.web.web_start import SETTLE_SECS, UNSURE_SECS, StartCheck
from taskq.worker.holdings import listeners_of_family
from tests.waiting import until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="sockets are found in /proc")

MUCH_LATER = 1000.0


class Server:
    """Sockets of this process that stand for those of a web server."""

    def __init__(self, cleanup):
        self._cleanup = cleanup
        self.sockets = {}

    def listen(self, name=None):
        """Opens a Unix socket, or a TCP port if there is no name. Returns its address."""
        if name is None:
            listener = socket.create_server(("127.0.0.1", 0))
            address = listener.getsockname()[1]
        else:
            listener = socket.create_server(name.replace("@", "\0"), family=socket.AF_UNIX)
            address = name
        listener.settimeout(30)
        self.sockets[address] = self._cleanup.enter_context(listener)
        return address

    def check(self, command, previous):
        check = StartCheck(WebCommand(command.split(), {}), previous)
        return self._cleanup.enter_context(contextlib.closing(check))

    def has_started(self, check, now):
        listeners = listeners_of_family(os.getpid())
        own = {address: listeners[address] for address in self.sockets.keys() & listeners.keys()}
        return check.has_started(own, now)

    def accept(self, check, address):
        """Accepts the test connection at the time 0."""
        self.has_started(check, 0)
        connection, _ = self.sockets[address].accept()
        with connection:
            assert connection.recv(1) == b""
        until(lambda: self.has_started(check, 0) or check.is_settling)


@pytest.fixture
def server(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with contextlib.ExitStack() as cleanup:
        yield Server(cleanup)


@pytest.mark.parametrize(
    "name", [None, "my site.sock", f"@site-{os.getpid()}"], ids=["port", "file", "abstract"]
)
def test_a_server_must_accept_a_connection_and_then_keep_listening(server, name):
    address = server.listen(name)
    check = server.check("serve", {address})
    assert not server.has_started(check, 0)
    assert not server.has_started(check, MUCH_LATER)
    server.accept(check, address)
    assert not server.has_started(check, SETTLE_SECS / 2)
    assert server.has_started(check, SETTLE_SECS)


def test_a_server_that_has_closed_its_port_has_not_started(server):
    port = server.listen()
    check = server.check("serve", {port})
    server.accept(check, port)
    server.sockets[port].close()
    assert not server.has_started(check, MUCH_LATER)


def test_only_the_port_that_the_command_names_is_tested(server):
    port = server.listen()
    metrics_port = server.listen()
    check = server.check(f"serve --port {port}", {port, metrics_port})
    server.accept(check, port)
    assert server.has_started(check, SETTLE_SECS)


def test_another_port_does_not_stand_in_for_a_named_port(server):
    metrics_port = server.listen()
    check = server.check("serve --port 80", {80, metrics_port})
    assert not server.has_started(check, 0)
    assert not server.has_started(check, MUCH_LATER)
    assert check.addresses == {80}


def test_a_unix_socket_beside_a_port_is_not_tested(server):
    port = server.listen()
    control_socket = server.listen("control.sock")
    check = server.check("serve", {port, control_socket})
    server.accept(check, port)
    assert server.has_started(check, SETTLE_SECS)


def test_a_server_that_has_moved_to_another_port_is_watched_for_longer(server):
    port = server.listen()
    check = server.check("serve", {80})
    server.accept(check, port)
    assert not server.has_started(check, SETTLE_SECS)
    assert server.has_started(check, UNSURE_SECS)


def test_a_server_without_visible_sockets_has_to_keep_running(server):
    check = server.check("docker run shop", set())
    assert not server.has_started(check, 0)
    assert not server.has_started(check, SETTLE_SECS)
    assert server.has_started(check, UNSURE_SECS)
