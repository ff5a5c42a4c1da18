"""Defines the app that the worker of `burst_load` runs. It records each run in a file."""

import os
import time
import zlib
from pathlib import Path
from typing import NamedTuple

import taskq

QUEUE = "bursts"
RUNS_FILE_VARIABLE = "BURST_RUNS_FILE"

app = taskq.App(queue=QUEUE)


class TaskRun(NamedTuple):
    """One run of a task. `started_at` is by the monotonic clock, which all processes share."""

    number: int
    started_at: float
    is_intact: bool


@app.task(name="scan")
def scan(number: int, document: str, checksum: int) -> None:
    """Records this run, and whether the document matches its checksum."""
    started_at = time.monotonic()
    is_intact = zlib.crc32(document.encode()) == checksum
    with Path(os.environ[RUNS_FILE_VARIABLE]).open("a") as file:
        file.write(f"{number} {started_at} {is_intact:d}\n")


def read_runs(path: Path) -> list[TaskRun]:
    """Returns the runs that `scan` has recorded in this file."""
    lines = (line.split() for line in path.read_text().splitlines())
    return [TaskRun(int(number), float(at), intact == "1") for number, at, intact in lines]
