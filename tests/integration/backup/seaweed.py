"""A real S3 server on loopback, and a relay in front of it that stalls or breaks a transfer."""

import contextlib
import http.client
import os
import socket
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

from chaos.ports import free_ports
from tests.waiting import until

HOST = "127.0.0.1"
BUCKET = "backups"
CREDENTIALS = {"AWS_ACCESS_KEY_ID": "taskq", "AWS_SECRET_ACCESS_KEY": "of-this-test-only"}


def environment(port: int) -> dict[str, str]:
    """With these a client talks to this port only, and reads no file of the user."""
    return CREDENTIALS | {
        "AWS_ENDPOINT_URL": f"http://{HOST}:{port}",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "NO_PROXY": HOST,
    }


class Seaweed:
    """SeaweedFS with its data in `home`."""

    def __init__(self, home: Path) -> None:
        self._home = home
        self._ports = free_ports(8)
        self.port = self._ports[0]

    def start(self) -> None:
        parts = ("s3", "master", "volume", "filer")
        names = [f"{part}.port{kind}" for kind in ("", ".grpc") for part in parts]
        command = [
            *("weed", "server", f"-dir={self._home}", f"-ip={HOST}", f"-ip.bind={HOST}", "-s3"),
            *(f"-{name}={port}" for name, port in zip(names, self._ports, strict=True)),
            *("-master.telemetry=false", "-master.peers=none", "-s3.port.iceberg=0"),
            *("-master.volumeSizeLimitMB=256", "-volume.max=32", "-volume.minFreeSpace=0"),
            *(f"-{part}.localSocket={part}.sock" for part in ("s3", "filer")),
        ]
        with (self._home / "log").open("ab") as log:
            variables = {"PATH": os.environ["PATH"], **CREDENTIALS}
            self._process = subprocess.Popen(
                command, cwd=self._home, env=variables, stdout=log, stderr=log
            )
        until(self._serves, "SeaweedFS serves", within_secs=60)

    def _serves(self) -> bool:
        assert self._process.poll() is None, (self._home / "log").read_text()[-2000:]
        with contextlib.closing(http.client.HTTPConnection(HOST, self.port, timeout=5)) as link:
            try:
                link.request("GET", "/status")
                return link.getresponse().status == 200
            except OSError:
                return False

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()


class Relay:
    """Passes connections on to a port. When `after` bytes have passed it sets `reached`, and then
    closes that connection if `breaks`, else holds it until `release` is set."""

    def __init__(self, listener: socket.socket, port: int, after: int, breaks: bool) -> None:
        self.port = listener.getsockname()[1]
        self.reached = threading.Event()
        self.release = threading.Event()
        self.passed = 0
        self.get_count = 0
        self._after = after
        self._breaks = breaks
        threading.Thread(target=self._accept, args=(listener, port), daemon=True).start()

    def _accept(self, listener: socket.socket, port: int) -> None:
        while True:
            try:
                near = listener.accept()[0]
            except OSError:
                return
            threading.Thread(target=self._join, args=(near, port), daemon=True).start()

    def _join(self, near: socket.socket, port: int) -> None:
        with near, contextlib.suppress(OSError), socket.create_connection((HOST, port)) as far:
            back = threading.Thread(target=self._pass, args=(far, near), daemon=True)
            back.start()
            self._pass(near, far)
            back.join()

    def _pass(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                self.passed += len(data)
                self.get_count += data.startswith(b"GET /")
                if self.passed >= self._after and not self.reached.is_set():
                    self.reached.set()
                    if self._breaks:
                        break
                    self.release.wait()
                sink.sendall(data)
        for end in (source, sink):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


@contextlib.contextmanager
def relay(port: int, after: int, *, breaks: bool = False) -> Iterator[Relay]:
    with socket.create_server((HOST, 0)) as listener:
        made = Relay(listener, port, after, breaks)
        try:
            yield made
        finally:
            made.release.set()
            listener.shutdown(socket.SHUT_RDWR)
