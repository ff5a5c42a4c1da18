"""Measures the time from calling `submit` until the function starts in a real worker."""

import asyncio
import subprocess
import sys
import time
from pathlib import Path

import uvloop

import taskq
from bench.peers.loads import WARM_SECS, Figures, Queue, percentiles

RATE = 1_000  # tasks per second
_SLOT_COUNT = 100


@taskq.raw
async def delay(payload: bytes) -> bytes:
    """Nanoseconds since the time in the payload. All processes of a machine share this clock."""
    return b"%d" % (time.monotonic_ns() - int(payload))


def start_delay(queue: Queue, secs: float) -> Figures:
    command = [
        str(Path(sys.executable).with_name("taskq")),
        "worker",
        f"{__name__}:delay",
        f"--url={queue.address}",
        f"--queue={queue.name}",
        f"--concurrency={_SLOT_COUNT}",
        "--log-level=warning",
    ]
    with subprocess.Popen(command) as worker:
        try:
            return percentiles(uvloop.run(_delays_ms(queue, secs)))
        finally:
            worker.terminate()


async def _delays_ms(queue: Queue, secs: float) -> list[float]:
    async with taskq.AsyncClient(queue.address, timeout=60) as client:

        async def submit() -> taskq.AsyncTaskHandle:
            return await client.submit(queue.name, b"%100d" % time.monotonic_ns())

        await (await submit()).result(60)  # the worker is there
        began, submits = time.monotonic(), []
        for number in range(int(RATE * (WARM_SECS + secs))):
            if (rest := began + number / RATE - time.monotonic()) > 0:
                await asyncio.sleep(max(rest, 0.001))  # uvloop does not sleep for less
            submits.append(asyncio.create_task(submit()))
        handles = await asyncio.gather(*submits)
        await handles[-1].result(60)
        results = await asyncio.gather(*(one.result(60) for one in handles))
    return [int(result or b"") / 1e6 for result in results[int(RATE * WARM_SECS) :]]
