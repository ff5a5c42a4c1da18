"""A workload that uses the features of feature level 2, and checks their guarantees.

It uses unique keys with successors, debounce, lanes, limits, schedules and maps, all in one queue.
Every request is retried until it is answered, so the expected state is known under any fault.
"""

import asyncio
import contextlib
import itertools
import random
from collections import Counter, defaultdict
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, NamedTuple

from chaos.history import Final
from chaos.live.actors import until_answered
from chaos.live.readout import leave_out
from taskq import AsyncClient, RequestRefused, TaskSpec
from taskq.client.identifier import new_task_id
from taskq.client.submission import set_passed
from taskq.commands import ClaimTask, DeregisterWorker, ListTasks, RegisterWorker, TaskResult
from taskq.messages.maps import AddToKey, SetKey
from taskq.messages.schedules import DUE_HEADER
from taskq.results import ClaimedTask, TaskState

QUEUE = "features"
LIMIT, LIMIT_CONCURRENCY = "features-api", 2
EVERY_MS = 250
# A schedule ends after this time, and the next one begins. One without an end would have millions
# of due times to catch up on when all clocks are a year ahead.
SCHEDULE_SECS = 10.0
WORKER_COUNT = 4
PACE_SECS = 0.1
# Submits of one kind in a row: one runs, the next waits for it, the third finds both.
BURST_COUNT = 3
# Longer than any outage, so each task runs exactly once.
LEASE_MS = 600_000
HEARTBEAT_MS = 3_600_000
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


def _spec_without_lookup(name: str, payload: bytes, **options: Any) -> TaskSpec:
    """A spec that needs no published options, because an upgrade may begin below the catalogue."""
    spec: TaskSpec = TaskSpec(queue=QUEUE, payload=payload, name=name, **options)
    set_passed(spec, None)
    return spec


class FeatureLoad:
    """`start`, then `finish`. `seen` counts what occurred. `are_kept`: retention removes no task
    before `finish`."""

    def __init__(self, url: str, seed: int, *, are_kept: bool = True) -> None:
        self.seen: Counter[str] = Counter()
        self._are_kept = are_kept
        self._client = AsyncClient(url, timeout=REQUEST_SECS)
        self._random = random.Random(seed)
        self._submits: list[_Submit] = []
        self._runs: list[ClaimedTask] = []
        # Of all changes of maps.
        self._versions: list[int] = []
        # By name: runs between the answer to their claim and the sending of their outcome.
        self._running: Counter[str] = Counter()
        self._violations: list[str] = []
        self._is_over = asyncio.Event()
        self._is_working = True
        self._producers: list[asyncio.Task[None]] = []
        self._workers: list[asyncio.Task[None]] = []

    async def start(self) -> None:
        """Makes the limit, and begins to submit and to work."""
        await self._client.limits.put(LIMIT, rate="100/s", concurrency=LIMIT_CONCURRENCY)
        await self._client.lanes.weight("heavy", 3)
        self._producers = [asyncio.create_task(one) for one in (self._produce(), self._schedule())]
        self._workers = [asyncio.create_task(self._work(one)) for one in range(WORKER_COUNT)]

    async def finish(self) -> list[str]:
        """Lets all tasks end, and returns a sentence for each broken promise."""
        async with self._client as client:
            self._is_over.set()
            await asyncio.gather(*self._producers)
            states = await self._drained()
            self._is_working = False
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

    async def _send(self, request: Any) -> Any:
        return await until_answered(partial(self._client.send, request))

    async def _produce(self) -> None:
        client = self._client
        while not self._is_over.is_set():
            name = self._random.choice(list(KINDS))
            for _ in range(BURST_COUNT):
                payload = b"%d" % len(self._submits)
                options = {"task_id": new_task_id(), **KINDS[name]}
                spec = _spec_without_lookup(name, payload, **options)
                handle = await until_answered(partial(client.submit_spec, spec))
                self._submits.append(_Submit(name, payload, handle.id.bytes))
                self.seen[f"{name} joined" if handle.joined else name] += 1
            await self._send(AddToKey(QUEUE, "count", 1, change_id=new_task_id()))
            last = self._submits[-1].payload
            await self._send(SetKey(f"{QUEUE}-log", None, last, change_id=new_task_id()))
            count = await until_answered(partial(client.maps[QUEUE].pair, "count"))
            assert count is not None, "the count is lost"
            self._versions.append(count.version)
            await asyncio.sleep(PACE_SECS)

    async def _schedule(self) -> None:
        """One schedule after the other. The payload of a task is the name of its schedule."""
        schedules = self._client.schedules
        for number in itertools.count():
            name, start = f"tick-{number}", datetime.now(UTC)
            put = partial(
                schedules.put,
                name,
                _spec_without_lookup("tick", name.encode()),
                every=EVERY_MS / 1000,
                start=start,
                end=start + timedelta(seconds=SCHEDULE_SECS),
                catch_up="all",
            )
            try:
                await until_answered(put)
            except RequestRefused:
                self.seen["schedule refused"] += 1  # its end has passed, by the nodes' clocks
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._is_over.wait(), SCHEDULE_SECS)
            await until_answered(partial(schedules.delete, name))
            if self._is_over.is_set():
                return

    async def _work(self, number: int) -> None:
        worker = b"features%08d" % number
        await self._send(RegisterWorker(worker, heartbeat_interval_ms=HEARTBEAT_MS))
        claim = 1
        while self._is_working:
            claimed = await self._send(ClaimTask(worker, claim, claim, [QUEUE], 1, 200, LEASE_MS))
            # A late copy of an empty claim may take a task, and no lease expires in time here.
            # Only a claim under the same number gets that task.
            if claimed.tasks:
                claim += 1
            for task in claimed.tasks:
                await self._run(ClaimedTask(*task))
        await self._send(DeregisterWorker(worker))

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
        await self._send(TaskResult(task.task_id, task.token, True))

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
            if replaced and self._has(states, task_id, TaskState.CANCELLED) and not counts[task_id]:
                self.seen["replaced"] += 1
            elif name == "debounced" or task_id not in wanted:
                wanted[task_id] = payload
        for task_id, payload in wanted.items():
            found = states.get(task_id), counts[task_id], ran_with.get(task_id)
            if not self._has(states, task_id, TaskState.COMPLETED) or found[1:] != (1, payload):
                yield f"task {task_id.hex()} of submit {payload!r}: state, runs, payload {found}"
        ticks = {run.task_id for run in self._runs if run.name == "tick"}
        for task_id in states.keys() - ticks - {submit.task_id for submit in self._submits}:
            yield f"task {task_id.hex()}: neither submitted nor run for the schedule"

    def _has(self, states: dict[bytes, int], task_id: bytes, state: TaskState) -> bool:
        """Whether the task has this state, or may have had it when retention removed it."""
        return states[task_id] == state if task_id in states else not self._are_kept

    def _wrong_due_times(self) -> Iterator[str]:
        times: dict[bytes, list[int]] = defaultdict(list)
        for run in self._runs:
            if run.name == "tick":
                self.seen["tick"] += 1
                due = datetime.fromisoformat(run.headers[DUE_HEADER])
                times[run.payload].append(round(due.timestamp() * 1000))
        for name, each in times.items():
            for earlier, later in itertools.pairwise(sorted(each)):
                if later - earlier != EVERY_MS:
                    yield f"the schedule {name.decode()} ran at {earlier} and next at {later}"
