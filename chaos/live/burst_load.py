"""Submits recurring bursts of tasks with 100 kB payloads, and runs them on a real `taskq worker`.

Some of the tasks are delayed. `burst_rules` checks the runs that `burst_app` has recorded.
"""

import asyncio
import contextlib
import os
import random
import signal
import subprocess
import sys
import time
import zlib
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

from chaos.history import Kill
from chaos.live import burst_app
from chaos.live.actors import PAUSE_SECS, outcomes_of, until_answered
from chaos.live.burst_app import QUEUE
from chaos.live.burst_rules import BurstRuns, BurstTask
from chaos.live.repeats import repeat_violations
from chaos.stamp import ROOT
from taskq import AsyncClient, TaskqError, TaskSpec
from taskq.client.identifier import new_task_id
from taskq.client.leases.contact import is_temporary

# A burst has 30 MB. That is a tenth of a node's ceiling for memory (see `bounded`), and about half
# of what the soak's retention keeps.
BURST_TASK_COUNT = 300
PAYLOAD_SIZE = 100_000
# The shortest and the longest pause between two bursts.
PAUSE_RANGE_SECS = (20.0, 40.0)
DELAYED_EVERY = 4
DELAY_RANGE_SECS = (1, 20)
POLL_SECS = 0.5
DRAIN_SECS = 90.0


class BurstLoad:
    """Call `start`, then `finish`, and always `close`. `finish` fills in `counts`."""

    def __init__(self, url: str, home: Path, seed: int) -> None:
        self.counts: dict[str, int] = {}
        self._url = url
        self._home = home / "bursts"
        self._runs_file = self._home / "runs"
        self._random = random.Random(f"bursts {seed}")
        self._tasks: list[BurstTask] = []
        self._is_over = asyncio.Event()
        self._worker: subprocess.Popen[bytes] | None = None
        self._producer: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Starts the worker, and submits the first burst."""
        self._home.mkdir()
        self._runs_file.touch()
        command = [str(Path(sys.executable).with_name("taskq")), "worker"]
        command += [f"{burst_app.__name__}:app", "--executor", "thread", "--lease", "10s"]
        command += ["--log-level", "warning"]
        variables = {
            **os.environ,
            "TASKQ_URL": self._url,
            burst_app.RUNS_FILE_VARIABLE: str(self._runs_file),
        }
        with (self._home / "worker.log").open("ab") as log:
            # Ctrl-C must not reach the worker, because the last burst still has to run.
            self._worker = subprocess.Popen(
                command, cwd=ROOT, env=variables, stdout=log, stderr=log, start_new_session=True
            )
        self._producer = asyncio.create_task(self._produce())

    async def finish(self, faults: Sequence[Kill]) -> list[str]:
        """Lets the last burst end, stops the worker, and returns the broken promises."""
        if self._producer is None or self._worker is None:
            return []
        violations = []
        self._is_over.set()
        try:
            await asyncio.wait_for(self._producer, DRAIN_SECS)
        except TimeoutError:
            violations.append(f"bursts: not all tasks have completed after {DRAIN_SECS:.0f} s")
        except TaskqError as error:
            violations.append(f"bursts: a request has failed: {error!r}")
        self._worker.terminate()
        exit_code = await asyncio.to_thread(self._worker.wait, DRAIN_SECS)
        if exit_code != 0:
            violations.append(f"bursts: the worker has exited with {exit_code}")

        runs = BurstRuns(self._tasks, burst_app.read_runs(self._runs_file), faults)
        repeats = runs.repeats()
        acknowledged = [task for task in self._tasks if task.is_acknowledged]
        self.counts = {
            "bursts": len(self._tasks) // BURST_TASK_COUNT,
            "tasks": len(acknowledged),
            "delayed": sum(task.delay_secs > 0 for task in acknowledged),
            "repeats": len(repeats),
        }
        return violations + runs.violations() + repeat_violations("bursts", repeats, faults)

    def close(self) -> None:
        """Stops submitting, and kills the worker if it still runs."""
        if self._producer is not None:
            self._producer.cancel()
        if self._worker is not None and self._worker.poll() is None:
            os.killpg(self._worker.pid, signal.SIGKILL)
            self._worker.wait()

    async def _produce(self) -> None:
        """Submits bursts until `finish` is called, and then waits until all have completed."""
        async with AsyncClient(self._url, name="bursts") as client:
            while not self._is_over.is_set():
                await self._submit_burst(client)
                pause_secs = self._random.uniform(*PAUSE_RANGE_SECS)
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(self._is_over.wait(), pause_secs)
            await _wait_until_completed(client, len(self._tasks))

    async def _submit_burst(self, client: AsyncClient) -> None:
        """Submits one burst, and repeats each submit under its id until it is acknowledged."""
        # Encoding 30 MB on the event loop would delay the probe.
        pending = await asyncio.to_thread(self._make_burst)
        sent_at = time.monotonic()
        self._tasks += [BurstTask(sent_at, delay_secs) for _, delay_secs in pending.values()]
        while pending:
            specs = [spec for spec, _ in pending.values()]
            outcomes = await outcomes_of(client.submit_many(specs))
            for number, outcome in zip(list(pending), outcomes, strict=True):
                if not isinstance(outcome, TaskqError):
                    self._tasks[number].is_acknowledged = True
                    del pending[number]
                elif not is_temporary(outcome):
                    raise outcome
            if pending:
                await asyncio.sleep(PAUSE_SECS)

    def _make_burst(self) -> dict[int, tuple[TaskSpec[Any], int]]:
        """Returns the spec and the delay in seconds for each task of the next burst, by number."""
        burst = {}
        for number in range(len(self._tasks), len(self._tasks) + BURST_TASK_COUNT):
            document = self._random.randbytes(PAYLOAD_SIZE // 2).hex()
            spec = burst_app.scan.spec(number, document, zlib.crc32(document.encode()))
            spec.task_id = new_task_id()
            delay_secs = 0
            if number % DELAYED_EVERY == 0:
                delay_secs = self._random.randint(*DELAY_RANGE_SECS)
                spec.delay = delay_secs
            burst[number] = (spec, delay_secs)
        return burst


async def _wait_until_completed(client: AsyncClient, task_count: int) -> None:
    while True:
        page = await until_answered(partial(client.task_names, queue=QUEUE))
        if sum(name.completed_runs for name in page.names) >= task_count:
            return
        await asyncio.sleep(POLL_SECS)
