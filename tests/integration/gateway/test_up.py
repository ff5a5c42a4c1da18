"""`taskq up` serves REST on every node, also while the leader is killed."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.nodes import clean_environment

PATIENCE_SECS = 40


@contextmanager
def up(folder: Path, count: int) -> Iterator[dict[str, Any]]:
    """`taskq up` with REST; what it says when it is ready."""
    command = [sys.executable, "-P", "-m", "taskq.cli", "up", "--nodes", str(count), "--json"]
    with subprocess.Popen(
        [*command, "--port", "0"],
        cwd=folder,
        env=clean_environment({"TASKQ_API__ENABLE_REST": "true"}),
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as process:
        try:
            assert process.stdout is not None
            yield json.loads(process.stdout.readline())
        finally:
            os.killpg(process.pid, signal.SIGINT)
        assert process.wait(PATIENCE_SECS) == 0


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.slow
def test_each_node_has_a_port_of_its_own(tmp_path: Path, count: int) -> None:
    with up(tmp_path, count) as ready:
        addresses = [node["rest"] for node in ready["nodes"]]
        assert len(set(addresses)) == count
        for address in addresses:
            status = httpx.get(f"{address}/v1/cluster", timeout=PATIENCE_SECS).json()
            assert len(status["members"]) == count


def submit_until(address: str, end: float) -> tuple[list[str], list[httpx.Response]]:
    """Submits one task after the other: the ids of those that were taken, and other answers."""
    taken, others = [], []
    with httpx.Client(base_url=address, timeout=PATIENCE_SECS) as client:
        while time.monotonic() < end:
            answer = client.post("/v1/queues/kept/tasks", json={})
            if answer.status_code == 201:
                taken.append(answer.json()["task_id"])
            else:
                others.append(answer)
    return taken, others


@pytest.mark.slow
@pytest.mark.thorough
def test_no_task_is_lost_when_the_leader_is_killed(tmp_path: Path) -> None:
    with up(tmp_path, 3) as ready, ThreadPoolExecutor() as pool:
        rest = {node["node_id"]: node["rest"] for node in ready["nodes"]}
        leader = ready["leader"]
        alive = [address for name, address in rest.items() if name != leader]
        for address in alive:  # their gateways have started
            assert httpx.get(f"{address}/v1/stats", timeout=PATIENCE_SECS).status_code == 200
        end = time.monotonic() + 6
        running = [pool.submit(submit_until, address, end) for address in alive * 2]
        time.sleep(2)
        lock = tmp_path / "data" / leader / "lock"
        os.kill(int(lock.read_text()), signal.SIGKILL)
        ended = [one.result() for one in running]
        taken = [task for ids, _ in ended for task in ids]
        for answer in (one for _, others in ended for one in others):
            assert answer.status_code == 503, answer.text
            assert int(answer.headers["Retry-After"]) >= 1
        assert len(taken) > 20
        with httpx.Client(base_url=alive[0], timeout=PATIENCE_SECS) as client:
            found: set[str] = set()
            page = client.get("/v1/tasks", params={"queue": "kept", "limit": 1000})
            while True:
                found |= {task["task_id"] for task in page.json()["tasks"]}
                if "next" not in page.links:
                    break
                page = client.get(page.links["next"]["url"])
        assert set(taken) <= found
