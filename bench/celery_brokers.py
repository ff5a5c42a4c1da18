"""Compares three taskq nodes with one Redis, as the broker and result backend of Celery.

Needs the program `redis-server`. Rewrites the table of figures in docs/reference/celery.md.
"""

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from operator import truediv
from pathlib import Path
from statistics import quantiles
from typing import Any, NamedTuple

from celery import Celery

from bench.harness.broker import Cluster
from bench.report.page import provenance
from bench.report.record import circumstances, save
from chaos.ports import free_port

ROOT = Path(__file__).parents[1]
PAGE = ROOT / "docs/reference/celery.md"
LONG_SECS = 600
TIMEOUT_SECS = 300
TASKQ, IN_MEMORY, SYNCED = (
    "taskq, 3 nodes, synced",
    "Redis, 1 node, in memory",
    "Redis, 1 node, synced",
)

app = Celery("bench")
app.conf.update(task_acks_late=True, worker_proc_alive_timeout=60)


def now() -> float:
    return time.time()


def long(path: str) -> None:
    with Path(path).open("a") as file:
        file.write(f"{time.time()}\n")
    time.sleep(LONG_SECS)


app.task(now, name="now")
app.task(long, name="long")


@contextmanager
def running(*command: str, **environment: str) -> Iterator[None]:
    """A program, killed with its children at the end of the block."""
    process = subprocess.Popen(
        command,
        cwd=ROOT,
        env={**os.environ, **environment},
        stdout=subprocess.DEVNULL,
        start_new_session=True,
    )
    try:
        yield
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def worker(url: str, queue: str) -> Any:
    words = f"-m celery -A bench.celery_brokers worker -c 4 -Q {queue} --without-mingle"
    return running(sys.executable, *words.split(), CELERY_BROKER_URL=url, CELERY_RESULT_BACKEND=url)


class Figures(NamedTuple):
    """Tasks sent and run a second, and the time from sending to having the result."""

    sent: float
    run: float
    p50_ms: float
    p99_ms: float


def rates(url: str, count: int) -> Figures:
    with Celery(broker=url, backend=url) as caller:
        caller.connection_for_write().ensure_connection(timeout=TIMEOUT_SECS).close()
        began = time.perf_counter()
        results = [caller.send_task("now") for _ in range(count)]
        sent = count / (time.perf_counter() - began)
        with worker(url, "celery"):
            while not results[-1].ready():
                time.sleep(0.2)
            ran = sorted(result.get(TIMEOUT_SECS) for result in results)
            spans = []
            for _ in range(max(count // 10, 2)):
                began = time.perf_counter()
                caller.send_task("now").get(TIMEOUT_SECS)
                spans.append((time.perf_counter() - began) * 1000)
    cuts = quantiles(spans, n=100, method="inclusive")
    return Figures(sent, (count - 1) / (ran[-1] - ran[0]), cuts[49], cuts[98])


def after_a_kill(url: str, secs: float) -> str:
    """What becomes of a long task within `secs` after its worker was killed."""
    with Celery(broker=url, backend=url) as caller, tempfile.NamedTemporaryFile() as file:
        starts = Path(file.name)
        task_id = caller.send_task("long", [file.name], queue="long").id
        deadline = time.monotonic() + TIMEOUT_SECS
        with worker(url, "long"):
            while not starts.read_text():
                if time.monotonic() > deadline:
                    raise SystemExit("the worker did not start the task")
                time.sleep(0.1)
        killed_at = time.time()
        with worker(url, "long"):
            time.sleep(secs)
        again = [f"{float(line) - killed_at:.0f} s" for line in starts.read_text().split()[1:]]
        ended = " and ends" if caller.backend.get_state(task_id) == "SUCCESS" else ""
    if not again:
        return f"not started again within {secs:.0f} s"
    return f"starts again after {', '.join(again)}{ended}"


@contextmanager
def brokers(redis: str) -> Iterator[dict[str, str]]:
    """The URLs of new brokers, by name."""
    with ExitStack() as stack:
        urls = {TASKQ: stack.enter_context(Cluster(3, {})).url}
        for name, synced in ((IN_MEMORY, "no"), (SYNCED, "yes")):
            port, home = free_port(), stack.enter_context(tempfile.TemporaryDirectory())
            words = f"--bind 127.0.0.1 --port {port} --appendonly {synced} --appendfsync always"
            stack.enter_context(running(redis, *words.split(), "--dir", home))
            urls[name] = f"redis://127.0.0.1:{port}"
        yield urls


def measure(redis: str, count: int, rounds: int, watch_secs: float) -> dict[str, Any]:
    runs = []
    for number in range(1, rounds + 1):
        with brokers(redis) as urls:
            runs.append({name: rates(url, count) for name, url in urls.items()})
        print(f"run {number} of {rounds} is done", file=sys.stderr)
    with brokers(redis) as urls, ThreadPoolExecutor(len(urls)) as pool:
        fates = pool.map(lambda url: after_a_kill(url, watch_secs), urls.values())
        return {"runs": runs, "fates": dict(zip(urls, fates, strict=True))}


def table(runs: list[dict[str, Figures]], fates: dict[str, str]) -> str:
    """Each cell has the figures of all runs, in their order."""

    def row(name: str, figures: list[Any], forms: list[str], fate: str) -> str:
        columns = zip(forms, zip(*figures, strict=True), strict=True)
        cells = [" / ".join(format(one, form) for one in column) for form, column in columns]
        return f"| {' | '.join((name, *cells, fate))} |"

    forms = [",.0f", ",.0f", ".1f", ".1f"]
    ratios = [list(map(truediv, run[TASKQ], run[SYNCED], strict=False)) for run in runs]
    return "\n".join(
        [
            "| broker and backend | sent a second | run a second | `delay().get()`: p50, ms"
            " | p99, ms | a task of 10 minutes whose worker is killed |",
            "|---|---|---|---|---|---|",
            *(row(name, [run[name] for run in runs], forms, fate) for name, fate in fates.items()),
            row("taskq divided by the synced Redis", ratios, [".2f"] * len(forms), ""),
        ]
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--redis", default="redis-server", help="the program")
    parser.add_argument("--tasks", type=int, default=2_000)
    parser.add_argument("--rounds", type=int, default=3, help="runs, each on new brokers")
    parser.add_argument("--watch-secs", type=float, default=35, help="660 sees the long task end")
    parser.add_argument("--no-keep", action="store_true", help="leave the page as it is")
    given = parser.parse_args()
    if shutil.which(given.redis) is None:
        parser.error(f"--redis: there is no program {given.redis}")
    if given.rounds < 1:
        parser.error("--rounds: must be at least 1")
    # They would take the place of the URLs of the brokers that are started here.
    for name in [name for name in os.environ if name.startswith("CELERY_")]:
        del os.environ[name]
    row = measure(given.redis, given.tasks, given.rounds, given.watch_secs) | circumstances()
    text = f"{table(row['runs'], row['fates'])}\n\n{provenance([row])}"
    print(text)
    if not given.no_keep:
        save("celery", row)
        old = r"(?s)\| broker and backend \|.*?\nMeasured on [^\n]*"
        PAGE.write_text(re.sub(old, text, PAGE.read_text()))


if __name__ == "__main__":
    main()
