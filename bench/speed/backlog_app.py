"""The app of the part `one-at-a-time`, and the program that submits its tasks.

A worker is faster than a loop of submits, and would soon empty the backlog. So the program writes
one byte to a named pipe after each submit, and each task reads one. If the worker is the slower
side, the pipe fills up, and the program waits instead.

Each line of the program's input names a load and a number, and it answers with JSON.
"""

import fcntl
import functools
import json
import os
import sys
import time

import taskq

# The capacity of the pipe, and so the most tasks by which the backlog can grow. Linux has no less.
AHEAD_COUNT_MAX = 4_096
PIPELINE_COUNT = 1_000
TIMEOUT_SECS = 60
POLL_SECS = 0.005
ADDRESS = "customer@example.com"

app = taskq.App(queue="shop")


@functools.cache
def pipe() -> int:
    """Returns this process's descriptor of the pipe."""
    return os.open(os.environ["BENCH_PIPE"], os.O_RDWR)


@app.task(name="confirm")
def confirm(order_number: int, address: str) -> str:
    os.read(pipe(), 1)
    return f"order {order_number} was confirmed to {address}"


def fill(count: int) -> dict[str, float]:
    """Submits the backlog in pipelines."""
    for first in range(0, count, PIPELINE_COUNT):
        with app.pipeline():
            for number in range(first, min(first + PIPELINE_COUNT, count)):
                confirm.submit(number, ADDRESS)
    return {"count": count}


def work(secs: float) -> dict[str, float]:
    """Submits one task at a time for `secs`, and waits until equally many have completed."""
    completed_before = completed_count()
    count = 0
    began = time.monotonic()
    while time.monotonic() < began + secs:
        confirm.submit(count, ADDRESS)
        os.write(pipe(), b".")
        count += 1
    while (missing_count := completed_before + count - completed_count()) != 0:
        if time.monotonic() > began + secs + TIMEOUT_SECS:
            raise RuntimeError(f"{count} tasks were submitted, {count - missing_count} completed")
        time.sleep(POLL_SECS)
    return {"count": count, "rate": count / (time.monotonic() - began)}


def completed_count() -> int:
    return app.client.stats().totals["completed"]


def main() -> None:
    fcntl.fcntl(pipe(), fcntl.F_SETPIPE_SZ, AHEAD_COUNT_MAX)
    for line in sys.stdin:
        load, amount = line.split()
        figures = fill(int(amount)) if load == "fill" else work(float(amount))
        print(json.dumps(figures), flush=True)


if __name__ == "__main__":
    main()
