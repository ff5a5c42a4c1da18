"""Tries `taskq dev` of this installation on any system: a task, a workflow, a reload, the web UI.

It exits with an error if one of them fails. The web UI is expected on all systems but Windows.
"""

import http.client
import json
import subprocess
import sys
import sysconfig
import tempfile
import time
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import taskq

TIMEOUT_SECS = 30
SHOP = """
import taskq

app = taskq.App(queue="shop")

@app.task
def greet():
    return "{greeting}"

@app.workflow
def welcome():
    taskq.sleep("settle in", 0.2)
    return greet.submit().result()
"""


def result_of(client: taskq.Client, name: str) -> object:
    """Runs a function of the app, and returns its result."""
    result = client.submit("shop", b"", name=name).result(timeout=TIMEOUT_SECS)
    return json.loads(result) if result else None


def status_of_page(url: str) -> int:
    """Returns the HTTP status with which the web UI answers."""
    connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=TIMEOUT_SECS)
    connection.request("GET", "/")
    return connection.getresponse().status


def check(subject: str, seen: object, expected: object) -> None:
    """Prints what was seen, and exits if something else was expected."""
    sys.stdout.write(f"{subject}: {seen}\n")
    if seen != expected:
        sys.exit(f"{subject}: expected {expected}")


def try_app(ready: dict[str, Any], source: Path) -> None:
    """Uses the broker that the event `ready` announces, and edits the app's file `source`."""
    with taskq.Client(ready["url"]) as client:
        check("task", result_of(client, "shop.greet"), "Hello")
        check("workflow", result_of(client, "shop.welcome"), "Hello")
        source.write_text(SHOP.format(greeting="Good morning"))
        deadline = time.monotonic() + TIMEOUT_SECS
        while result_of(client, "shop.greet") == "Hello" and time.monotonic() < deadline:
            time.sleep(0.1)
        check("reload", result_of(client, "shop.greet"), "Good morning")
    if sys.platform != "win32":
        check("web UI", status_of_page(ready["page"]), 200)


def main() -> None:
    """Runs `taskq dev` in a temporary folder, and tries it."""
    program = Path(sysconfig.get_path("scripts"), "taskq")
    command = [str(program), "dev", "shop:app", "--port=0", "--concurrency=1", "--json"]
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        source = Path(folder, "shop.py")
        source.write_text(SHOP.format(greeting="Hello"))
        with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE) as dev:
            assert dev.stdout is not None
            try:
                try_app(json.loads(dev.stdout.readline()), source)
            finally:
                dev.terminate()
                dev.communicate()


if __name__ == "__main__":
    main()
