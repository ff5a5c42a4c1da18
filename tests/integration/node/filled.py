"""Fills a data folder through a real node, kills the node, and verifies the contents later.

The node runs twice. The first run leaves LevelDB tables, and the second leaves write-ahead files
with many records.
"""

import asyncio
import shutil
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from uuid import UUID

from chaos.live.node import LiveNode
from taskq import AsyncClient, NotFound
from taskq.results import TaskState
from tests.integration.storage import damage
from tests.nodes import serving_node

# The rounds of work in each of the node's two runs, and the pause after each round. The state is
# written once a second, so the second run leaves several batches of it.
ROUNDS = (30, 90)
ROUND_SECS = 0.035
# The lock file holds only the process id of its last owner.
NO_DATA = {"lock"}


@dataclass
class Filled:
    """A filled data folder in `home`.

    `states` and `results` have what the node acknowledged for each task id.
    """

    home: Path
    states: dict[str, str] = field(default_factory=dict)
    results: dict[str, bytes] = field(default_factory=dict)

    def clone(self, home: Path) -> Filled:
        """Copies the folder to another place, where a test may damage it."""
        home.mkdir(parents=True, exist_ok=True)
        shutil.copytree(self.home / "data", home / "data")
        return Filled(home, self.states, self.results)

    @property
    def data(self) -> Path:
        return self.home / "data"

    def content(self) -> dict[str, bytes]:
        """Returns the contents of the data files, by their relative paths."""
        files = damage.content(self.data)
        return {name: value for name, value in files.items() if name not in NO_DATA}


async def fill(home: Path, settings: Mapping[str, Any] | None = None) -> Filled:
    """Fills a folder with waiting, scheduled, running, completed, dead and cancelled tasks."""
    filled = Filled(home)
    for rounds in ROUNDS:
        with serving_node(home, settings) as node:
            async with AsyncClient(node.url) as client:
                # The log is cut only at whole MiB, or at the end of the life before. The state may
                # have been written just then, and the log could still make up all of this life.
                for _ in range(4 if settings else 0):
                    large = await client.submit("waits", bytes(300_000))
                    filled.states[str(large.id)] = "READY"
                for _ in range(rounds):
                    await _add_tasks(client, filled)
                    await asyncio.sleep(ROUND_SECS)
            node.kill()
    return filled


async def _add_tasks(client: AsyncClient, filled: Filled) -> None:
    """Adds a task in each state, and records it once the node has acknowledged it."""
    states = filled.states
    worker = client.worker()
    waiting = await client.submit("waits", b"w" * 1500)
    states[str(waiting.id)] = "READY"
    scheduled = await client.submit("waits", b"s", delay=3600)
    states[str(scheduled.id)] = "SCHEDULED"
    cancelled = await client.submit("waits", b"c")
    await client.cancel(cancelled.id)
    states[str(cancelled.id)] = "CANCELLED"
    for _ in range(3):
        await client.submit("runs", b"r" * 100)
    done, dead, held = await worker.claim(["runs"], 3, lease=3600)
    result = b"result of " + done.task_id
    await worker.complete(done, result)
    await worker.fail(dead, "no luck", retry=False)
    for task, state in ((done, "COMPLETED"), (dead, "DEAD"), (held, "LEASED")):
        states[_text(task.task_id)] = state
    filled.results[_text(done.task_id)] = result


def _text(task_id: bytes) -> str:
    return str(UUID(bytes=task_id))


async def assert_everything_is_there(url: str, filled: Filled, patience_secs: float = 20) -> None:
    """Asserts that the node at `url` has and counts every task, in its acknowledged state."""
    async with AsyncClient(url, timeout=patience_secs) as client:
        views = {str(view.id): view async for view in client.tasks()}
        missing = filled.states.keys() - views.keys()
        assert not missing, f"{len(missing)} of {len(filled.states)} acknowledged tasks are gone"
        for task_id, state in filled.states.items():
            actual_state = views[task_id].state
            # A running task is ready again once its worker counts as dead, after 30 s.
            allowed = {state, "READY"} if state == "LEASED" else {state}
            assert actual_state.name in allowed, f"{task_id} is {actual_state.name}, was {state}"
        for task_id, result in filled.results.items():
            assert await client.result(task_id) == result
        stats = await client.stats()
        assert stats.totals["submitted"] == len(views) == sum(stats.states.values())
        assert stats.totals["completed"] == len(filled.results)
        # The node still accepts new tasks.
        handle = await client.submit("afterwards", b"x")
        assert (await client.status(handle.id)).state is TaskState.READY
        try:
            await client.status("00000000-0000-7000-8000-000000000000")
            raise AssertionError("a task that never was is known")
        except NotFound:
            pass


@dataclass
class Refusal:
    """The exit code, the error messages and the run time of a node that refused to start."""

    returncode: int
    why: str
    secs: float


async def start(node: LiveNode) -> Refusal | None:
    """Starts a node. Returns None if it serves, or a `Refusal` if it exits.

    Fails the test if it does neither within 30 s.
    """
    node.spawn()
    while node.running:
        if node.has_served():
            return None
        assert time.monotonic() - node.spawned_at < 30, "neither serves nor ends"
        await asyncio.sleep(0.01)
    assert node.returncode is not None
    errors = [line for line in node.log_lines() if line.get("level") in ("error", "critical")]
    why = " ".join(str(line.get("why", line)) for line in errors)
    return Refusal(node.returncode, why or node.log_tail(), time.monotonic() - node.spawned_at)


async def assert_refused(filled: Filled, *words: str, settings: Any = None) -> Refusal:
    """Asserts that a node refuses the folder promptly, and changes none of its files.

    It must exit with 1, and its message must contain all `words`.
    """
    before = filled.content()
    with LiveNode(filled.home, settings) as node:
        node.log.unlink(missing_ok=True)
        ended = await start(node)
        assert ended is not None, "it serves"
    assert ended.returncode == 1, ended.why
    assert ended.secs < 10
    for word in words:
        assert word in ended.why, f"{word!r} is not in: {ended.why}"
    assert "Traceback" not in node.log_tail()
    after = filled.content()
    assert sorted(after) == sorted(before)
    assert [name for name in before if before[name] != after[name]] == []
    return ended


async def assert_served(filled: Filled, settings: Any = None, times: int = 1) -> None:
    """Asserts that a node serves all tasks, each of the `times` that it is started and killed."""
    with LiveNode(filled.home, settings) as node:
        for _ in range(times):
            ended = await start(node)
            assert ended is None, ended.why
            await assert_everything_is_there(node.url, filled)
            node.kill()
