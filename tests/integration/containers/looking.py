"""Reads the output, logs, address and status of a container."""

import json
import time
from typing import Any

from docker.models.containers import Container

from tests.waiting import until

# The engine kills a container after this time. A clean stop takes a fraction of a second.
GRACE_SECS = 10
WAIT_SECS = 20.0


def said(container: Container) -> list[dict[str, Any]]:
    """Returns the records of the node's log."""
    return [json.loads(line) for line in container.logs().decode().splitlines()]


def logged(container: Container, message: str) -> dict[str, Any]:
    """Waits until the node has logged this message, and returns its record."""

    def line() -> dict[str, Any] | None:
        found = next((record for record in said(container) if record["message"] == message), None)
        container.reload()
        assert found or container.status == "running", container.logs().decode()
        return found

    return until(line, f"{message} is logged", seen=lambda: container.logs().decode())


def address(container: Container) -> str:
    """Returns the IP address at which this machine reaches the container."""
    container.reload()
    (network,) = container.attrs["NetworkSettings"]["Networks"].values()
    return str(network["IPAddress"])


def stopped(container: Container) -> tuple[int, float]:
    """Stops a container as an operator would. Returns its exit code, and the seconds taken."""
    began = time.monotonic()
    container.stop(timeout=GRACE_SECS)
    return int(container.wait()["StatusCode"]), time.monotonic() - began


def output(container: Container) -> str:
    """Waits until the container exits with 0, and returns its standard output."""
    exit_code = container.wait()["StatusCode"]
    assert exit_code == 0, container.logs().decode()
    return str(container.logs(stdout=True, stderr=False).decode())
