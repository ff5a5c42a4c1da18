"""The benchmark workflows for taskq. The fan-out is written as a graph."""

import time
from functools import partial
from statistics import median
from typing import Any

from loads import (  # type: ignore[import-not-found]
    STEP_COUNT,
    TIMEOUT_SECS,
    ask_in_a_row,
    serve,
    talk,
    timed,
)

import taskq

CHILD_COUNTS, WAKE_COUNT = (1, 10, 100), 15
WAIT_COUNTS = (100, 1_000)

app = taskq.App(queue="bench")


def add_one(number: int) -> int:
    return number + 1


@app.workflow(name="ten_steps")
def ten_steps() -> int:
    number = 0
    for index in range(STEP_COUNT):
        number = taskq.step(f"add {index}", add_one, number)
    return number


@app.task(name="part")
def part(number: int) -> int:
    return number


@app.task(name="total")
def total(numbers: list[int]) -> int:
    return sum(numbers)


def fan_out(count: int) -> int:
    parts = taskq.group(part.spec(number) for number in range(count))
    return taskq.chain(parts, total).submit().result(TIMEOUT_SECS)


@app.task(name="clock")
def clock() -> float:
    return time.monotonic()


@app.workflow(name="parent")
def parent(count: int) -> float:
    """Seconds from the return of the last child's function to the next line of this one."""
    ends = taskq.gather("children", [clock.spec() for _ in range(count)])
    return time.monotonic() - max(ends)


@app.task(name="nap")
def nap(duration_ms: int) -> int:
    time.sleep(duration_ms / 1000)
    return 1


@app.workflow(name="children")
def children(count: int) -> int:
    return sum(part.options(step=f"child {index}").submit(1).result() for index in range(count))


@app.workflow(name="async_children")
async def async_children(count: int) -> int:
    number = 0
    for index in range(count):
        handle = await part.options(step=f"child {index}").submit_async(1)
        number += await handle
    return number


@app.workflow(name="naps")
def naps(count: int, duration_ms: int) -> int:
    return sum(nap.submit(duration_ms).result() for _ in range(count))


def time_one(workflow: taskq.Task[[int], Any], count: int) -> float:
    """Returns the seconds that a workflow needs for `count` children or sleeps."""
    secs: float = timed(lambda: workflow.submit(count).result(TIMEOUT_SECS), count)
    return secs


def children_in_a_row(few_count: int, count: int) -> dict[str, float]:
    """Times a plain and an async workflow, each with few and with many children."""
    figures = {}
    for kind, workflow in ("plain", children), ("async", async_children):
        figures[f"{kind}_few_secs"] = time_one(workflow, few_count)
        figures[f"{kind}_secs"] = time_one(workflow, count)
    return figures | {"rate": count / figures["plain_secs"]}


def parents(parent_count: int, count: int, child_ms: int) -> dict[str, float]:
    """Times workflows that run at once, each with `count` children that last for `child_ms`."""

    def run_all() -> int:
        handles = [naps.submit(count, child_ms) for _ in range(parent_count)]
        return sum(handle.result(TIMEOUT_SECS) for handle in handles)

    total_count = parent_count * count
    secs = timed(run_all, total_count)
    return {"secs": secs, "rate": total_count / secs}


@app.workflow(name="sleeps")
def sleeps(count: int) -> int:
    for index in range(count):
        taskq.sleep(f"sleep {index}", 0)
    return count


def waits() -> dict[str, float]:
    figures = {}
    for count in CHILD_COUNTS:
        taken = (parent.submit(count).result(TIMEOUT_SECS) for _ in range(WAKE_COUNT))
        figures[f"wake_{count}_ms"] = median(taken) * 1000
    for count in WAIT_COUNTS:
        figures[f"sleeps_{count}_secs"] = time_one(sleeps, count)
    return figures | {"rate": WAIT_COUNTS[-1] / figures[f"sleeps_{WAIT_COUNTS[-1]}_secs"]}


if hasattr(taskq, "Value"):  # `--against` also runs this program on earlier versions
    added, current = taskq.Signal("added", int, answer=int), taskq.Value("total", int)


@app.workflow(name="counter")
def counter() -> None:
    number = 0
    for amount in added.each():
        number += amount
        current.set(number)
        added.answer(number)


def talking() -> dict[str, float]:
    handle = counter.submit()
    add = partial(added.ask, handle, timeout=TIMEOUT_SECS)
    add(0)
    figures: dict[str, float] = talk(partial(add, 1), partial(current.get, handle))
    handle.cancel(force=True)
    return figures


def asks(count: int) -> dict[str, float]:
    handle = counter.submit()
    add = partial(added.ask, handle, timeout=TIMEOUT_SECS)
    add(0)
    figures: dict[str, float] = ask_in_a_row(partial(add, 1), count)
    handle.cancel(force=True)
    return figures


if __name__ == "__main__":
    serve(
        lambda: ten_steps.submit().result(TIMEOUT_SECS),
        fan_out,
        waits=waits,
        talking=talking,
        asks=asks,
        children=children_in_a_row,
        parents=parents,
    )
