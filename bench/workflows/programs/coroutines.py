"""The loads of `bench.workflows.coroutines`. Prints the processor time of each, as JSON."""

import asyncio
import gc
import json
import time
from typing import Any

import taskq
from taskq.testing import Broker

COUNT = 500


async def echo(number: int) -> int:
    """The work of each step."""
    return number


async def steps_in_a_row() -> None:
    """One step after the other, and a replay."""
    for number in range(COUNT):
        await taskq.step_async(f"step {number}", echo, number)
    await taskq.sleep_async("pause", 1)


async def steps_at_once() -> None:
    """A branch for each step, and a replay."""
    await asyncio.gather(*(taskq.step_async(f"step {one}", echo, one) for one in range(COUNT)))
    await taskq.sleep_async("pause", 1)


async def steps_with_timeouts() -> None:
    """A timeout around each step, and a replay."""
    for number in range(COUNT):
        async with asyncio.timeout(60):
            await taskq.step_async(f"step {number}", echo, number)
    await taskq.sleep_async("pause", 1)


async def short_workflows() -> None:
    """One of many workflows that have a single step."""
    await taskq.step_async("step", echo, 1)


async def async_tasks() -> None:
    """One of many tasks, which is no workflow."""
    for _ in range(10):
        await asyncio.sleep(0)


def measure(function: Any, count: int) -> float:
    """Returns the processor time for so many calls."""
    with Broker() as broker, taskq.App(broker.url) as app:
        decorate = app.task if function is async_tasks else app.workflow
        task = decorate(name="load")(function)
        handles = [task.submit() for _ in range(count)]
        gc.collect()  # what earlier loads have left
        began = time.process_time()
        broker.run(app)
        broker.advance(1)
        broker.run(app)
        seconds = time.process_time() - began
        handles[-1].result(timeout=0)
    return seconds


if __name__ == "__main__":
    measure(short_workflows, 10)  # warms up
    counts = dict.fromkeys((steps_in_a_row, steps_at_once, steps_with_timeouts), 1)
    counts |= dict.fromkeys((short_workflows, async_tasks), COUNT)
    print(json.dumps({one.__name__: measure(one, count) for one, count in counts.items()}))
