"""Measures searches among a million tasks on a real node: `python -m bench.search`.

The tasks model a shop. Each is tagged with its order, half are also tagged `region:eu`, and all
keep their arguments. Most have completed. One in a thousand is dead, including order 4711, and
equally many wait for a retry. The last thousand tasks have not run.

Each query runs once after a restart, and then several more times. The goal for a search by tag is
50 ms. With `--folder`, the data is kept for later runs.
"""

import asyncio
import json
import os
import sys
import tempfile
import time
import uuid
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

import click
from rich.console import Console
from rich.progress import Progress

from bench.harness.broker import RESTART_SECS, Broker
from bench.report.alone import TAG_GOAL_MS, tag_ms
from bench.report.record import finish
from taskq import AsyncClient, Client
from taskq.client.identifier import new_task_id
from taskq.commands import ClaimTask, DeregisterWorker, TaskResult, TaskResults
from taskq.messages.flow import Enqueue, NewTask
from taskq.messages.search import CountTasks, SearchTasks
from taskq.results import TaskState

BATCH_COUNT, UNDER_WAY = 500, 4
WAITING_COUNT = 1_000
ORDER = 4711
ASK_COUNT = 10
TIMEOUT_SECS = 120.0
DAY_MS = 86_400_000
NAMES = ("shop.charge", "shop.send_receipt", "shop.ship")
CUSTOMERS = ("Ann Lee", "Jürgen Müller", "ليلى حسن", "山田 太郎", "Olu Adeyemi")
DECLINED = """Traceback (most recent call last):
  File "/srv/shop/payments.py", line 42, in charge
    gateway.charge(order)
shop.payments.CardDeclined: the card of order {} was declined"""
TIMED_OUT = "TimeoutError: the warehouse did not answer within 30 s"
IDS: dict[str, Callable[[], bytes]] = {"uuid7": new_task_id, "uuid4": lambda: uuid.uuid4().bytes}


def task_of(order: int, task_id: bytes, queue: str) -> NewTask:
    """The task of an order."""
    named = {"order_id": order, "customer": CUSTOMERS[order % len(CUSTOMERS)]}
    tags = f"order_id:{order}" + ("" if order % 2 else ",region:eu")
    return NewTask(
        *(task_id, queue, NAMES[order // BATCH_COUNT % len(NAMES)]),
        json.dumps({"args": [], "kwargs": named}, separators=(",", ":")).encode(),
        backoff_ms=30 * DAY_MS,
        backoff_max_ms=30 * DAY_MS,
        terms={"tags": tags, "keep_args": "1"},
    )


def outcome_of(task: Any) -> TaskResult:
    """How the run of a claimed task ends."""
    order = json.loads(task.payload)["kwargs"]["order_id"]
    if order % 1_000 == ORDER % 1_000:
        return TaskResult(task.task_id, task.token, False, None, DECLINED.format(order), False)
    if order % 1_000 == 0:
        return TaskResult(task.task_id, task.token, False, None, TIMED_OUT)
    return TaskResult(task.task_id, task.token, True, b'"ok"')


async def fill(url: str, count: int, new_id: Callable[[], bytes], step: Any) -> None:
    """Submits `count` tasks, and runs all but the last ones."""
    firsts = iter(range(1, count + 1, BATCH_COUNT))

    async def work(client: AsyncClient) -> None:
        worker = os.urandom(16)
        for number, first in enumerate(firsts, 1):
            orders = range(first, min(first + BATCH_COUNT, count + 1))
            queue = "orders" if first <= count - WAITING_COUNT else "exports"
            reply = await client.send(Enqueue([task_of(one, new_id(), queue) for one in orders]))
            if refused := [answer for is_ok, answer in reply.answers if not is_ok]:
                raise RuntimeError(f"a submit was refused: {refused[0]}")
            if queue == "orders":
                claimed = await client.send(ClaimTask(worker, number, number, [queue], len(orders)))
                await client.send(TaskResults([outcome_of(task) for task in claimed.tasks]))
            step(len(orders))
        await client.send(DeregisterWorker(worker))

    async with AsyncClient(url, timeout=TIMEOUT_SECS) as client:
        await asyncio.gather(*[work(client) for _ in range(UNDER_WAY)])


def first_pages(middle_wall_ms: int) -> dict[str, Any]:
    """The questions whose first page is timed."""
    dead = TaskState.DEAD.value
    return {
        "tag of one task": SearchTasks(tag=f"order_id:{ORDER}"),
        "tag of half": SearchTasks(tag="region:eu"),
        "tag of half, retrying": SearchTasks(tag="region:eu", state=TaskState.RETRYING.value),
        "all": SearchTasks(),
        "queue": SearchTasks(queue="exports"),
        "state": SearchTasks(state=dead),
        "name": SearchTasks(name=NAMES[1]),
        "until": SearchTasks(until_wall_ms=middle_wall_ms),
        "failure": SearchTasks(error="shop.payments.CardDeclined"),
        "text": SearchTasks(text="müller"),
        "count of a name": CountTasks(name=NAMES[1]),
    }


# The questions whose pages are all read.
WHOLE = {
    "count of a tag of half": CountTasks(tag="region:eu"),
    "text of one task": CountTasks(text=f'"order_id":{ORDER},'),
}


async def timed(client: AsyncClient, question: Any) -> tuple[float, Any]:
    """Milliseconds, and the answer."""
    start = time.perf_counter()
    page = await client.send(question)
    return (time.perf_counter() - start) * 1_000, page


async def measure(url: str, count: int) -> dict[str, Any]:
    """Asks all questions, and prints a line for each."""
    found: dict[str, Any] = {}
    async with AsyncClient(url, timeout=TIMEOUT_SECS) as client:
        (middle,) = (await client.send(SearchTasks(tag=f"order_id:{count // 2}"))).tasks
        for name, question in first_pages(middle.submitted_wall_ms).items():
            answers = [await timed(client, question) for _ in range(ASK_COUNT)]
            spent, pages = zip(*answers, strict=True)
            found[name] = [round(spent[0], 1), round(median(spent[1:]), 1)]
            size = pages[0].matched if type(question) is CountTasks else len(pages[0].tasks)
            print(
                f"{name:>24}: first {spent[0]:6.1f} ms, then {found[name][1]:6.1f} ms; {size} tasks"
            )
        for name, question in WHOLE.items():
            times: list[float] = []
            matched, after = 0, None
            while after is not None or not times:
                ms, page = await timed(client, question._replace(after=after))
                times.append(ms)
                matched, after = matched + page.matched, page.after
            secs, longest = round(sum(times) / 1_000, 1), round(max(times), 1)
            found[name] = {"secs": secs, "pages": len(times), "page_ms_max": longest}
            print(
                f"{name:>24}: {secs} s, {len(times)} pages, at most {longest} ms; {matched} tasks"
            )
    return found


@click.command()
@click.option("--tasks", type=click.IntRange(10_000), default=1_000_000, show_default=True)
@click.option("--ids", type=click.Choice(list(IDS)), default="uuid7", show_default=True)
@click.option("--folder", type=click.Path(path_type=Path), help="Data folder that stays.")
@click.option("--fill-only", is_flag=True, help="Measure nothing.")
@click.option("--keep/--no-keep", default=True, help="Keep the figures in bench/results.")
def main(tasks: int, ids: str, folder: Path | None, fill_only: bool, keep: bool) -> None:
    """Fill a node with tasks, and measure searches among them."""
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="taskq-bench-")))
        data = (folder or home / "data").resolve()
        broker = Broker(home, {"broker.max_batch_claim": BATCH_COUNT, "persistence.data_dir": data})
        stack.callback(broker.stop)
        broker.wait(RESTART_SECS)
        url = f"taskq://{broker.address}"
        row: dict[str, Any] = {}
        with Client(url, timeout=TIMEOUT_SECS) as client:
            count = client.stats().totals["submitted"]
        if not count:
            count, start = tasks, time.perf_counter()
            with Progress(console=Console(stderr=True), transient=True) as bar:
                job = bar.add_task("filling", total=count)
                asyncio.run(fill(url, count, IDS[ids], lambda done: bar.advance(job, done)))
            row |= {"ids": ids, "fill_secs": round(time.perf_counter() - start)}
            print(f"{count} tasks in {row['fill_secs']} s; the node used {broker.cpu_secs():.0f} s")
        if fill_only:
            return
        broker.stop()
        broker.start()
        broker.wait(RESTART_SECS)
        found = asyncio.run(measure(url, count))
    result = finish("search", {**row, "tasks": count, "search": found}, keep=keep)
    sys.exit(tag_ms(result) > TAG_GOAL_MS)


if __name__ == "__main__":
    main()
