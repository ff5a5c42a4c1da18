"""Real web servers, each with `taskq.App` and with Celery: a submit while the program is loaded,
and eight at once afterwards."""

import http.client
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import pytest

import taskq

pytestmark = pytest.mark.slow

BIN = Path(sys.executable).parent
AT_ONCE = 8
GUNICORN = "gunicorn --bind fd://{fd} --workers 2 site_program"
UWSGI = "uwsgi --http-socket fd://{fd} --virtualenv {env} --module site_program --need-app"


class Server(NamedTuple):
    command: str
    loads: int  # how often the program is loaded
    variable: str = ""


SERVERS = {
    "gunicorn-sync": Server(GUNICORN, 2),
    "gunicorn-sync-preload": Server(f"{GUNICORN} --preload", 1),
    "gunicorn-gthread": Server(f"{GUNICORN} --threads 4", 2),
    "gunicorn-gthread-preload": Server(f"{GUNICORN} --threads 4 --preload", 1),
    "gunicorn-gevent": Server(f"{GUNICORN} -k gevent", 2),
    "gunicorn-gevent-preload": Server(f"{GUNICORN} -k gevent --preload", 1),
    "gunicorn-gevent-preload-unused": Server(
        f"{GUNICORN} -k gevent --preload", 0, "NO_SUBMIT_AT_LOAD"
    ),
    "gunicorn-gevent-preload-patched": Server(f"{GUNICORN} -k gevent --preload", 1, "PATCH_FIRST"),
    "uwsgi": Server(f"{UWSGI} --processes 2", 1),
    "uwsgi-master": Server(f"{UWSGI} --master --processes 2", 1),
    "uwsgi-master-threads": Server(f"{UWSGI} --master --processes 2 --threads 4", 1),
    "uwsgi-respawning": Server(f"{UWSGI} --master --max-requests 6 --min-worker-lifetime 0", 1),
    "uwsgi-lazy-apps": Server(f"{UWSGI} --master --processes 2 --lazy-apps", 2),
    "uwsgi-gevent": Server(f"{UWSGI} --master --processes 2 --gevent 20 --gevent-monkey-patch", 1),
    "uwsgi-gevent-patched": Server(f"{UWSGI} --master --processes 2 --gevent 20", 1, "PATCH_FIRST"),
    "uvicorn-uvloop": Server("uvicorn --fd {fd} --loop uvloop --lifespan off site_program:asgi", 1),
}


@contextmanager
def serving(server: Server, log: Path, **variables: str) -> Iterator[int]:
    """Yields the port. Connections wait there until the server has loaded the program."""
    with socket.create_server(("127.0.0.1", 0), backlog=128) as listener, log.open("w") as output:
        fd = listener.fileno()
        name, *words = (word.format(fd=fd, env=sys.prefix) for word in server.command.split())
        assert (BIN / name).exists(), f"{name} is not installed; `make test-long` does that"
        variables |= {server.variable: "1"} if server.variable else {}
        process = subprocess.Popen(
            [BIN / name, *words],
            cwd=log.parent,
            env=os.environ | variables | {"PYTHONPATH": str(Path(__file__).parent)},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            pass_fds=[fd],
            start_new_session=True,
        )
        try:
            yield listener.getsockname()[1]
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            sys.stdout.write(log.read_text())


def statuses(port: int, path: str, count: int) -> list[int]:
    """Sends all requests before it reads an answer."""
    connections = [http.client.HTTPConnection("127.0.0.1", port, timeout=25) for _ in range(count)]
    try:
        for connection in connections:
            connection.request("GET", path, headers={"Connection": "close"})
        return [connection.getresponse().status for connection in connections]
    finally:
        for connection in connections:
            connection.close()


@pytest.mark.parametrize("name", SERVERS)
def test_every_submit_makes_one_task(name: str, url: str, tmp_path: Path) -> None:
    server, log = SERVERS[name], tmp_path / "log"
    home = {"HOME": str(tmp_path)}  # gunicorn keeps its control socket there
    with serving(server, log, URL=url, QUEUE=name, **home) as port, taskq.Client(url) as client:
        for kind in ("app", "celery"):
            assert statuses(port, f"/{kind}", AT_ONCE) == [200] * AT_ONCE

        def counts() -> list[int]:
            return [len(list(client.tasks(queue=f"{name}.{kind}"))) for kind in ("app", "celery")]

        # A second worker may still be loading.
        deadline = time.monotonic() + 20
        while min(counts()) < server.loads + AT_ONCE and time.monotonic() < deadline:
            time.sleep(0.1)
        assert counts() == [server.loads + AT_ONCE] * 2
    assert "Traceback" not in log.read_text()
