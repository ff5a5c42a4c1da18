"""The caller's measuring loops, which the programs of all systems share."""

import json
import sys
import time
from collections.abc import Callable, Mapping
from statistics import median

TASK_COUNT, TRIP_COUNT = 600, 150
TIMEOUT_SECS = 60

# Submits a task. Returns a function that waits for its result.
Submit = Callable[[int], Callable[..., object]]
Load = Callable[[], Mapping[str, float]]


def loop(submit: Submit) -> dict[str, float]:
    """Submits one task after the other, and then gets every result."""
    began = time.perf_counter()
    results = [submit(number) for number in range(TASK_COUNT)]
    submitted = time.perf_counter()
    collect(results)
    return {
        "rate": TASK_COUNT / (time.perf_counter() - began),
        "submit_ms": (submitted - began) * 1000 / TASK_COUNT,
    }


def collect(results: list[Callable[..., object]]) -> None:
    for number, result in enumerate(results):
        if result(timeout=TIMEOUT_SECS) != number:
            raise RuntimeError(f"task {number} has a wrong result")


def trips(submit: Submit) -> dict[str, float]:
    """Waits for each result before the next submit."""
    taken_ms = []
    for _ in range(TRIP_COUNT):
        began = time.perf_counter()
        collect([submit(0)])
        taken_ms.append((time.perf_counter() - began) * 1000)
    return {"trip_ms": median(taken_ms)}


def serve(submit: Submit, **more: Load) -> None:
    """Runs each load that a line of the standard input names, and prints its figures. A load that
    this system lacks has none."""
    loads = {"loop": lambda: loop(submit), "trips": lambda: trips(submit), **more}
    for line in sys.stdin:
        print(json.dumps(loads.get(line.strip(), dict)()), flush=True)
