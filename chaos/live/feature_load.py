"""Load that uses the features of level 2, and keeps its own account of what they promise.

Unique keys with successors, debounce, lanes, limits, a schedule and maps, all in one queue.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from collections import Counter
from collections.abc import Iterator
from datetime import datetime
from typing import Any, NamedTuple

from chaos.history import Final
from chaos.live.readout import leave_out
from taskq import AsyncClient, TaskSpec
from taskq.commands import ClaimTask, DeregisterWorker, ListTasks, TaskResult
from taskq.messages.schedules import DUE_HEADER
from taskq.results import ClaimedTask, TaskState

QUEUE = "features"
LIMIT, LIMIT_CONCURRENCY = "features-api", 2
EVERY_MS = 250
WORKER_COUNT = 4
PACE_SECS = 0.1
# Submits of one kind in a row: one runs, the next waits for it, the third finds both.
BURST_COUNT = 3
# Longer than any experiment, so each task runs exactly once.
LEASE_MS = 600_000
REQUEST_SECS = 60.0
DRAIN_SECS = 60.0
# Name of a task -> its terms. Tasks of one name with a key share it.
KINDS: dict[str, dict[str, Any]] = {
    "joining": {"unique": "joining"},
    "replacing": {"unique": "replacing", "on_conflict": "replace"},
    "debounced": {"unique": "debounced", "debounce": 0.3, "debounce_max": 0.6},
    "limited": {"limits": [LIMIT], "lane": "heavy"},
    "alone": {"limits": [LIMIT], "lane": "light", "lane_concurrency": 1},
}
_ONE_AT_A_TIME = ("joining", "replacing", "debounced", "alone")
_ENDED = (TaskState.COMPLETED, TaskState.CANCELLED)


class _Submit(NamedTuple):
    name: str
    payload: bytes
    task_id: bytes


class FeatureLoad:
    """`start`, then `finish`. `seen` counts what occurred."""

    def __init__(self, url: str, seed: int) -> None:
        self.seen: Counter[str] = Counter()
        self._client = AsyncClient(url, timeout=REQUEST_SECS)
        self._random = random.Random(seed)
        self._submits: list[_Submit] = []
        self._runs: list[ClaimedTask] = []
        # Of all changes of maps.
        self._versions: list[int] = []
        # By name: runs between the answer to their claim and the sending of their outcome.
        self._running: Counter[str] = Counter()
        self._violations: list[str] = []
        self._submitting = self._working = True

    async def start(self) -> None:
        """Makes the limit and the schedule, and begins to submit and to work."""
        client = self._client
        await client.limits.put(LIMIT, rate="100/s", concurrency=LIMIT_CONCURRENCY)
        await client.lanes.weight("heavy", 3)
        tick = TaskSpec(queue=QUEUE, name="tick")
        await client.schedules.put("tick", tick, every=EVERY_MS / 1000, catch_up="all")
        self._producer = asyncio.create_task(self._produce())
        self._workers = [asyncio.create_task(self._work(one)) for one in range(WORKER_COUNT)]

    async def finish(self) -> list[str]:
        """Lets all tasks end, and returns a sentence for each broken promise."""
        async with self._client as client:
            self._submitting = False
            await self._producer
            await client.schedules.delete("tick")
            states = await self._drained()
            self._working = False
            await asyncio.gather(*self._workers)
            counted = await client.maps[QUEUE].get("count")
            log = [pair async for pair in client.maps[f"{QUEUE}-log"].pairs()]
        self._versions += [pair.version for pair in log]
        appended = [pair.value for pair in log]
        payloads = [submit.payload for submit in self._submits[BURST_COUNT - 1 :: BURST_COUNT]]
        if counted != b"%d" % len(payloads) or appended != payloads:
            self._violations.append(f"maps have {counted!r} and {len(appended)} of {len(payloads)}")
        found = (*self._violations, *self._lost(states), *self._wrong_due_times())
        return [f"features: {line}" for line in found]

    def leave_out(self, final: Final) -> None:
        """Takes this load out of a read-out, because the checkers do not know its calls."""
        # A change of a map draws two tokens: its version, and that of its receipt.
        receipts = [version + 1 for version in self._versions]
        leave_out(final, QUEUE, [*(run.token for run in self._runs), *self._versions, *receipts])

    async def _produce(self) -> None:
        client = self._client
        while self._submitting:
            name = self._random.choice(list(KINDS))
            for _ in range(BURST_COUNT):
                payload = b"%d" % len(self._submits)
                handle = await client.submit(QUEUE, payload, name=name, **KINDS[name])
                self._submits.append(_Submit(name, payload, handle.id.bytes))
                self.seen[f"{name} joined" if handle.joined else name] += 1
            await client.maps[QUEUE].add("count")
            await client.maps[f"{QUEUE}-log"].append(self._submits[-1].payload)
            count = await client.maps[QUEUE].pair("count")
            assert count is not None, "the count is lost"
            self._versions.append(count.version)
            await asyncio.sleep(PACE_SECS)

    async def _work(self, number: int) -> None:
        worker = b"features%08d" % number
        for claim in itertools.count(1):
            if not self._working:
                break
            claimed = await self._client.send(
                ClaimTask(worker, claim, claim, [QUEUE], 1, 200, LEASE_MS)
            )
            for task in claimed.tasks:
                await self._run(ClaimedTask(*task))
        await self._client.send(DeregisterWorker(worker))

    async def _run(self, task: ClaimedTask) -> None:
        running, submits_before = self._running, len(self._submits)
        self._runs.append(task)
        running[task.name] += 1
        if task.name in _ONE_AT_A_TIME and running[task.name] > 1:
            self._violations.append(f"two tasks {task.name} ran at once")
        if running["limited"] + running["alone"] > LIMIT_CONCURRENCY:
            self._violations.append(f"more tasks ran than {LIMIT} allows")
        await asyncio.sleep(self._random.uniform(0.0, 0.15))
        running[task.name] -= 1
        later = (one for one in self._submits[submits_before:] if one.task_id != task.task_id)
        if "unique" in KINDS.get(task.name, {}) and any(one.name == task.name for one in later):
            self.seen["successor"] += 1
        await self._client.send(TaskResult(task.task_id, task.token, True))

    async def _drained(self) -> dict[bytes, int]:
        """The state of each task, when all have ended or the time is over."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + DRAIN_SECS
        while True:
            pages = self._client.pages(ListTasks(QUEUE))
            states = {view.task_id: view.state async for page in pages for view in page}
            if all(state in _ENDED for state in states.values()) or loop.time() > deadline:
                return states
            await asyncio.sleep(0.3)

    def _lost(self, states: dict[bytes, int]) -> Iterator[str]:
        counts = Counter(run.task_id for run in self._runs)
        ran_with = {run.task_id: run.payload for run in self._runs}
        # The payload that each task has to run with: its first, or with debounce its last.
        wanted: dict[bytes, bytes] = {}
        last = {submit.name: submit.task_id for submit in self._submits}
        for name, payload, task_id in self._submits:
            replaced = name == "replacing" and task_id != last[name]
            if replaced and states.get(task_id) == TaskState.CANCELLED and not counts[task_id]:
                self.seen["replaced"] += 1
            elif name == "debounced" or task_id not in wanted:
                wanted[task_id] = payload
        for task_id, payload in wanted.items():
            found = states.get(task_id), counts[task_id], ran_with.get(task_id)
            if found != (TaskState.COMPLETED, 1, payload):
                yield f"task {task_id.hex()} of submit {payload!r}: state, runs, payload {found}"
        ticks = {run.task_id for run in self._runs if run.name == "tick"}
        for task_id in states.keys() - ticks - {submit.task_id for submit in self._submits}:
            yield f"task {task_id.hex()}: neither submitted nor run for the schedule"

    def _wrong_due_times(self) -> Iterator[str]:
        dates = (run.headers[DUE_HEADER] for run in self._runs if run.name == "tick")
        times = sorted(round(datetime.fromisoformat(date).timestamp() * 1000) for date in dates)
        self.seen["tick"] = len(times)
        for earlier, later in itertools.pairwise(times):
            if later - earlier != EVERY_MS:
                yield f"the schedule ran at {earlier} and next at {later}"
