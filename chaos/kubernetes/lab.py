"""Starts and stops the Kubernetes cluster of `kubernetes.sh`, and runs commands in it.

The cluster's addresses exist only in its own network namespaces, so each command runs in a *box*.
The box `control` can reach the API server and all pods. The boxes `m1`, `m2` and so on are the
machines. A box sees the host's files, except for /run, /var/lib and /var/log.
"""

import json
import os
import shlex
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[2]
SCRIPT = Path(__file__).with_name("kubernetes.sh")
STATE = Path(os.environ.get("KUBERNETES_STATE", "/var/tmp/kubernetes"))
CONTROL = "control"
# Pods reach the box `control` at this address.
CONTROL_ADDRESS = "10.200.0.1"
TIMEOUT_SECS = 300.0
POLL_SECS = 0.5


class Failed(Exception):
    """A command failed, or something did not happen in time."""


def unavailable() -> str:
    """Why this machine cannot run Kubernetes; empty if it can."""
    return subprocess.run(
        [SCRIPT, "check"], capture_output=True, text=True, check=False
    ).stderr.strip()


def is_up(box: str = CONTROL) -> bool:
    """Whether the box runs."""
    return subprocess.run([SCRIPT, "alive", box], capture_output=True, check=False).returncode == 0


@contextmanager
def running(machines: int = 3) -> Iterator[None]:
    """Starts Kubernetes and stops it afterwards. One that is already running is left running."""
    if is_up():
        yield
        return
    try:
        with process([SCRIPT, "up"], env={**os.environ, "MACHINES": str(machines)}) as starting:
            if starting.wait():
                raise Failed("Kubernetes did not start.")
        yield
    finally:
        # In a session of its own, so that a second Ctrl-C does not interrupt it.
        subprocess.run([SCRIPT, "down"], start_new_session=True, check=False)


@contextmanager
def process(words: Sequence[str | Path], **options: Any) -> Iterator[subprocess.Popen[str]]:
    """Starts a command. At the end it is killed with its children, if it still runs."""
    options.setdefault("stdin", subprocess.DEVNULL)
    with subprocess.Popen(words, text=True, start_new_session=True, **options) as started:
        try:
            yield started
        finally:
            if started.poll() is None:
                with suppress(ProcessLookupError):
                    os.killpg(started.pid, signal.SIGKILL)


def call(
    *words: str | Path, stdin: str = "", cwd: Path = ROOT, timeout_secs: float = TIMEOUT_SECS
) -> str:
    """Runs a command outside the boxes and returns its output. Raises Failed."""
    pipe, shown = subprocess.PIPE, shlex.join(map(str, words)).removeprefix(f"{SCRIPT} ")
    with process(words, cwd=cwd, stdin=pipe, stdout=pipe, stderr=pipe) as started:
        try:
            output, errors = started.communicate(stdin, timeout_secs)
        except subprocess.TimeoutExpired:
            raise Failed(f"`{shown}` did not finish within {timeout_secs:g} s") from None
    if started.returncode:
        raise Failed(f"`{shown}` exited with {started.returncode}: {(errors or output).strip()}")
    return output


def inside(
    *words: str | Path, box: str = CONTROL, env: Mapping[str, str] | None = None
) -> list[str]:
    """The command line that runs `words` in a box. It gets PATH, HOME, KUBECONFIG and `env`."""
    variables = [f"{name}={value}" for name, value in (env or {}).items()]
    return [str(SCRIPT), "in", box, *variables, *map(str, words)]


def run(
    *words: str | Path, box: str = CONTROL, env: Mapping[str, str] | None = None, **options: Any
) -> str:
    """Runs a command in a box and returns its output; `options` as for `call`. Raises Failed."""
    return call(*inside(*words, box=box, env=env), **options)


def kubectl(*words: str | Path, **options: Any) -> str:
    """As `run`."""
    return run("kubectl", *words, **options)


def helm(*words: str | Path, **options: Any) -> str:
    """As `run`."""
    return run("helm", *words, **options)


def get(*words: str) -> Any:
    """The result of `kubectl get`, parsed."""
    return json.loads(kubectl("get", *words, "--output", "json"))


def machines() -> list[str]:
    """The names of all machines."""
    return [node["metadata"]["name"] for node in get("nodes")["items"]]


@cache
def version() -> str:
    """The version of Kubernetes, such as 1.34.3."""
    return str(get("nodes")["items"][0]["status"]["nodeInfo"]["kubeletVersion"]).removeprefix("v")


def until[T](find: Callable[[], T | None], what: str, timeout_secs: float = TIMEOUT_SECS) -> T:
    """Calls `find` until it returns something true without raising Failed. Raises Failed."""
    deadline, problem = time.monotonic() + timeout_secs, ""
    while time.monotonic() < deadline:
        try:
            if found := find():
                return found
        except Failed as error:
            problem = f" ({error})"
        time.sleep(POLL_SECS)
    raise Failed(f"not within {timeout_secs:g} s: {what}{problem}")


def recycle_volumes() -> None:
    """Empties the volumes whose claims were deleted, and returns them to the stock."""
    released = [one for one in get("pv")["items"] if one["status"]["phase"] == "Released"]
    names = [one["metadata"]["name"] for one in released]
    for name in names:
        machine, number = name.split("-")
        folder = STATE / "run" / machine / "lib" / "volumes" / number
        shutil.rmtree(folder)
        folder.mkdir()
    if names:
        kubectl("patch", "pv", *names, "--patch", '{"spec": {"claimRef": null}}')
