"""The clients of the exercises. This program runs in a pod, and finds the cluster by TASKQ_URL.

Each line of standard input is a JSON list: a method of `Traffic` and its arguments. Each answer is
a line of JSON with `result` or `error`. All pods have the monotonic clock of this machine.
"""

import asyncio
import gc
import json
import os
import sys
import time
from itertools import pairwise
from pathlib import Path
from typing import Any

from chaos.history import History
from chaos.live.gaps import longest_gap
from chaos.live.giving_out import give_out
from chaos.live.load import Load
from chaos.live.probe import Probe
from chaos.live.readout import read_out
from chaos.live.recorder import Recorder
from taskq import AsyncClient, TaskqError
from taskq.commands import GetCluster
from taskq.results import MemberView

# About 80 submits a second in all, because Kubernetes runs on the same processors.
PACE_SECS = 0.4
PROBE_SECS = 0.025
SERVED_SECS = 60.0
# Longer than the restore of a cluster.
PROBE_TIMEOUT_SECS = 300.0


class Traffic:
    """The load of chaos.live, a probe, and one history of both."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._history = History()
        self._recorder = Recorder(self._history)
        self._load: Load | None = None
        self._probes: list[Probe] = []

    async def start_load(self, seed: int) -> None:
        """Starts producers, workers, cancellations and readers. Waits until a task is completed."""
        self._load = Load([self._url], self._recorder, seed, PACE_SECS)
        self._load.start()
        async with asyncio.timeout(SERVED_SECS):
            while not any(call.ok for call in self._history.of("complete")):
                self._recorder.answered.clear()
                await self._recorder.answered.wait()

    async def start_probe(self) -> None:
        """Starts submitting a task every PROBE_SECS."""
        probe = Probe(
            self._url, self._recorder, timeout_secs=PROBE_TIMEOUT_SECS, interval_secs=PROBE_SECS
        )
        probe.start()
        self._probes.append(probe)

    async def served(self) -> None:
        """Waits until a probe that is sent from now on is acknowledged."""
        await self._probes[-1].served_after(time.monotonic(), SERVED_SECS)

    async def measure(self, since: float) -> dict[str, Any]:
        """The longest gap since then, when it ended, and how many calls there were."""
        now = time.monotonic()
        await self.served()
        if self._load is not None:
            self._load.check()
        acks = sorted(ack for probe in self._probes for ack in probe.acks)
        gap = longest_gap(acks, since, now)
        ends = (
            after for before, after in pairwise(acks) if after >= since and after - before == gap
        )
        return {
            "gap": gap,
            "gap_end": next(ends),
            "failed": sum(len(probe.failed(since)) for probe in self._probes),
            "tasks": len(
                {call.args["id"] for call in self._history.of("submit") if call.start >= since}
            ),
        }

    async def members(self) -> dict[str, str]:
        """The role of each member, followed by its state if it has one."""
        async with AsyncClient(self._url, timeout=5.0) as client:
            status = await client.call(GetCluster())
        views = (MemberView(*fields) for fields in status.members)
        return {view.node_id: f"{view.role} {view.state}".strip() for view in views}

    async def stop(self) -> None:
        """Stops load and probe, and waits for their open calls."""
        load, self._load = self._load, None
        if load is not None:
            await load.stop()
        await self._probes[-1].stop()

    async def save(self, path: str) -> None:
        """After `stop`: reads all tasks, claims those that are ready, and writes the history."""
        history = self._history
        async with AsyncClient(self._url) as client:
            history.final = await read_out(client, {one.args["id"] for one in history.of("submit")})
            history.final.given = await give_out(client, history.final)
        history.save(Path(path))


async def serve() -> None:
    """Answers requests until standard input ends."""
    traffic = Traffic(os.environ["TASKQ_URL"])
    while line := await asyncio.to_thread(sys.stdin.readline):
        name, *arguments = json.loads(line)
        try:
            answer = {"result": await getattr(traffic, name)(*arguments)}
        except (TaskqError, TimeoutError, AssertionError) as error:
            answer = {"error": repr(error)}
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    gc.disable()  # a full collection of the history would stop the probe
    asyncio.run(serve())
