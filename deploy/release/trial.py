"""Tries an installation of taskq: runs a task and a workflow on a node, and prints what it saw.

It is copied into an empty folder and run there by that installation's Python, as a user's program.
"""

import http.client
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import taskq
from taskq.commands import GetCluster
from taskq.results import MemberView

SCRIPTS = Path(sys.executable).parent
TIMEOUT_SECS = 60
SETTINGS = (
    *("broker.host=127.0.0.1", "broker.port=0"),
    *("monitoring.prometheus_port=0", "api.rest_port=0", "api.grpc_port=0"),
)

app = taskq.App(queue="trial")
go = taskq.Signal("go", str)


@app.task(name="double")
def double(number: int) -> int:
    """A task."""
    return 2 * number


@app.workflow(name="flow")
def flow(number: int) -> list[int | str]:
    """A workflow with a step, a timer, a child and a signal."""
    first = taskq.step("first", lambda: 2 * number)
    taskq.sleep("pause", 0.05)
    return [first, double.submit(first).result(), go.wait()]


@contextmanager
def running(script: str, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    """A command of the installation, which must stop cleanly at the end."""
    with subprocess.Popen([SCRIPTS / script, *arguments], stdout=sys.stderr) as process:
        try:
            yield process
        finally:
            process.terminate()
    if process.returncode != 0:
        sys.exit(f"{script} ended with exit code {process.returncode}")


def addresses_of(node: subprocess.Popen[bytes], ready: Path) -> dict[str, str]:
    """Waits until the node serves."""
    deadline = time.monotonic() + TIMEOUT_SECS
    while not ready.exists():
        if node.poll() is not None or time.monotonic() > deadline:
            sys.exit("the node did not start")
        time.sleep(0.05)
    addresses: dict[str, str] = json.loads(ready.read_text())
    return addresses


def status_of_page(address: str) -> int:
    """The page is served by the gateway, a process with packages and files of its own."""
    connection = http.client.HTTPConnection(address, timeout=TIMEOUT_SECS)
    connection.request("GET", "/")
    return connection.getresponse().status


def main() -> None:
    """Starts a node and a worker of this installation, and prints the results of their work."""
    version = subprocess.check_output([SCRIPTS / "taskq", "--version"], text=True)
    ready = Path("ready.json")
    with running(
        "tq-broker", f"--ready-file={ready}", *(f"--set={one}" for one in SETTINGS)
    ) as node:
        addresses = addresses_of(node, ready)
        url = os.environ["TASKQ_URL"] = f"taskq://{addresses['broker']}"
        with taskq.Client(url) as client:
            (member,) = (MemberView(*fields) for fields in client.call(GetCluster()).members)
        with running("taskq", "worker", f"{Path(__file__).stem}:app", "--concurrency=1"):
            started = flow.submit(1)
            go.send(started, "go")
            seen = {
                "command": version.splitlines()[0],
                "node": member.version,
                "build": member.build,
                "task": double.submit(21).result(timeout=TIMEOUT_SECS),
                "workflow": started.result(timeout=TIMEOUT_SECS),
                "page": status_of_page(addresses["rest"]),
            }
    sys.stdout.write(json.dumps(seen))


if __name__ == "__main__":
    main()
