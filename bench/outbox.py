"""Measures the outbox's latency and backlog: `python -m bench.outbox [--backlog 1000000]`.

The benchmark runs three nodes, a private PostgreSQL, and `taskq outbox relay`. Sequential
transactions add one task each. The latency lasts from the end of the commit until a waiting claim
returns the task.
"""

import argparse
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from statistics import quantiles
from typing import Any

import psutil
import psycopg
from sqlalchemy import create_engine
from sqlalchemy.orm import Session

from bench.harness.broker import Cluster
from bench.report.record import finish
from chaos.postgres import Postgres
from taskq import App, TaskSpec, outbox
from taskq.outbox.entries import encode, subject_of
from taskq.outbox.table import NAME

PAYLOAD = bytes(100)
WARM_UP_COUNT = 10


@contextmanager
def _relay(database: str, url: str) -> Iterator[psutil.Process]:
    words = ["-m", "taskq.cli", "outbox", "relay", "--database", database, "--url", url]
    with subprocess.Popen([sys.executable, *words], stdout=subprocess.DEVNULL) as process:
        try:
            yield psutil.Process(process.pid)
        finally:
            process.terminate()


def _delays(app: App, connection: Any, count: int) -> list[float]:
    """The median and the 99th percentile in milliseconds."""
    worker, delays = app.client.worker(), []

    def claim() -> float:
        [task] = worker.claim(["delay"], wait=20)
        arrived = time.perf_counter()
        worker.complete(task)
        return arrived

    with ThreadPoolExecutor(1) as pool:
        for _ in range(WARM_UP_COUNT + count):
            claiming = pool.submit(claim)
            time.sleep(0.01)
            outbox.add(connection, TaskSpec(queue="delay", payload=PAYLOAD), app=app)
            connection.commit()
            committed = time.perf_counter()
            delays.append(1000 * (claiming.result() - committed))
    worker.deregister()
    cuts = quantiles(delays[WARM_UP_COUNT:], n=100)
    return [round(cuts[49], 1), round(cuts[98], 1)]


def _backlog(app: App, database: str, url: str, count: int) -> dict[str, Any]:
    """Rows a second in each half of a backlog, and the relay's memory."""
    with psycopg.connect(database) as connection:
        columns = "state, subject, receiver, added_ms, error, body"
        with connection.cursor().copy(f"COPY {NAME} ({columns}) FROM STDIN") as copy:
            for _ in range(count):
                task = TaskSpec(queue="backlog", payload=PAYLOAD).command()
                copy.write_row((0, subject_of(task), "", int(time.time() * 1000), "", encode(task)))
    before, size = app.client.stats().totals["submitted"], 0
    times = []
    with _relay(database, url) as relay:
        for goal in (1, count // 2, count):
            while app.client.stats().totals["submitted"] - before < goal:
                size = max(size, relay.memory_info().rss)
                time.sleep(0.05)
            times.append(time.perf_counter())
    rates = [round(count / 2 / (times[at + 1] - times[at])) for at in (0, 1)]
    return {"backlog": count, "backlog_rates": rates, "relay_mib": round(size / 2**20)}


def measure(url: str, postgres: Postgres, folder: str, count: int, backlog: int) -> dict[str, Any]:
    database, file = postgres.url(), f"{folder}/shop.db"
    engine = create_engine(database.replace("postgresql:", "postgresql+psycopg:"))
    local = sqlite3.connect(file)
    local.execute("PRAGMA journal_mode = WAL")
    ways = {
        "psycopg": (database, psycopg.connect(database)),
        "SQLAlchemy session": (database, Session(engine)),
        "sqlite3": (f"sqlite:///{file}", local),
    }
    delays = {}
    with App(url) as app:
        for name, (where, connection) in ways.items():
            outbox.create_table(connection)
            connection.commit()
            with _relay(where, url), closing(connection):
                delays[name] = _delays(app, connection, count)
        return {"delays_ms": delays, **_backlog(app, database, url, backlog)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--commits", type=int, default=300, help="for each library")
    parser.add_argument("--backlog", type=int, default=1_000_000)
    parser.add_argument("--no-keep", action="store_true", help="do not add it to the results")
    given = parser.parse_args()
    with (
        Cluster(3, {"broker.queue_depth_threshold": 2 * given.backlog}) as cluster,
        Postgres() as postgres,
        tempfile.TemporaryDirectory() as folder,
    ):
        row = measure(cluster.url, postgres, folder, given.commits, given.backlog)
    finish("outbox", row, keep=not given.no_keep)


if __name__ == "__main__":
    main()
