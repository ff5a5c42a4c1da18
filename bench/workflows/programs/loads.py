"""The measuring loops that the workflow programs of all systems share."""

import json
import os
import sys
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from statistics import median

STEP_COUNT, WORKFLOW_COUNT, AT_ONCE, SINGLE_COUNT, PART_COUNT = 10, 200, 16, 20, 1_000
TIMEOUT_SECS = 300
# Asks of one workflow; the guide restarts it after as many. The first and last are also shown.
ASK_COUNT, END_COUNT = 200, 20

Load = Callable[..., Mapping[str, float]]


def timed(run: Callable[[], int], wanted: int) -> float:
    """Seconds from the submit to the result, which is checked."""
    began = time.perf_counter()
    if (came := run()) != wanted:
        raise RuntimeError(f"the result is {came!r}, not {wanted}")
    return time.perf_counter() - began


def rate(ten_steps: Callable[[], int], count: int) -> float:
    """Workflows a second."""
    with ThreadPoolExecutor(AT_ONCE) as threads:
        began = time.perf_counter()
        list(threads.map(timed, [ten_steps] * count, [STEP_COUNT] * count))
        return count / (time.perf_counter() - began)


def talk(add_one: Callable[[], int], read: Callable[[], int]) -> dict[str, float]:
    """Adds to the total of a workflow that has begun, and reads that total after each answer."""
    asks, reads = [], []
    for total in range(1, ASK_COUNT + 1):
        asks.append(timed(add_one, total))
        reads.append(timed(read, total))
    times = {"ask": asks, "first": asks[:END_COUNT], "last": asks[-END_COUNT:], "read": reads}
    medians = {f"{name}_ms": median(secs) * 1000 for name, secs in times.items()}
    return medians | {"rate": ASK_COUNT / sum(asks)}


def ask_in_a_row(add_one: Callable[[], int], count: int) -> dict[str, float]:
    """Adds to the total of a workflow `count` times, with nothing in between."""
    secs = [timed(add_one, total) for total in range(1, count + 1)]
    return {
        "rate": count / sum(secs),
        "first_ms": median(secs[:END_COUNT]) * 1000,
        "last_ms": median(secs[-END_COUNT:]) * 1000,
    }


def serve(ten_steps: Callable[[], int], fan_out: Callable[[int], int], **more: Load) -> None:
    """Runs each load that a line of the standard input names, and prints its figures.

    `ten_steps()` runs a workflow whose steps each add 1. `fan_out(count)` runs tasks that return
    their numbers, and a callback that adds them up.
    """

    def warm_up() -> dict[str, float]:
        timed(lambda: fan_out(10), sum(range(10)))
        return {"rate": rate(ten_steps, AT_ONCE)}

    def steps() -> dict[str, float]:
        many = rate(ten_steps, WORKFLOW_COUNT)
        alone = median(timed(ten_steps, STEP_COUNT) for _ in range(SINGLE_COUNT))
        return {"rate": many, "alone_ms": alone * 1000}

    def fan() -> dict[str, float]:
        secs = timed(lambda: fan_out(PART_COUNT), sum(range(PART_COUNT)))
        return {"rate": PART_COUNT / secs, "secs": secs}

    loads: dict[str, Load] = {"warm-up": warm_up, "steps": steps, "fan-out": fan, **more}
    # Libraries may print, too.
    with os.fdopen(os.dup(1), "w") as answers:
        os.dup2(2, 1)
        for line in sys.stdin:
            name, *counts = line.split()
            print(json.dumps(loads[name](*map(int, counts))), file=answers, flush=True)
