"""One turn of a load: `python program.py LOAD COUNT URL NODE_PID`. It prints its figures as JSON.

It uses only names that 0.6.0 has too, so that it also runs on earlier versions of taskq.
"""

import io
import json
import resource
import subprocess
import sys
import time
import uuid
from collections.abc import Callable
from contextlib import redirect_stdout
from datetime import UTC, datetime, timedelta, tzinfo
from functools import partial
from pathlib import Path
from zoneinfo import ZoneInfo

import pydantic

import taskq
from taskq.cli.main import run
from taskq.client.worker_session import completed

# The queue with the tasks that are searched and listed.
QUEUE = "orders"
_CUSTOMERS = ("Ann Lee", "Jürgen Müller", "ليلى حسن", "山田 太郎", 'Olu "Ade" Adeyemi')
_BATCH_COUNT = 500
_REPEAT_COUNT = 3

Figures = dict[str, float]
Action = Callable[[], object]


class Line(pydantic.BaseModel):
    """A flat model."""

    id: uuid.UUID
    name: str
    count: int
    at: datetime


class Cart(pydantic.BaseModel):
    """A model with nested models, and with fields that stay unset."""

    number: int
    line: Line
    currency: str = "EUR"
    note: str | None = None


def charge(order_id: int, customer: str) -> None:
    """The function of the submitted tasks. It never runs."""


class Program:
    """Has a method for each load. Each returns the figures for `count` tasks or models."""

    def __init__(self, url: str, node_pid: int) -> None:
        self._url = url
        self._node_pid = node_pid

    def fill(self, count: int) -> Figures:
        """Submits the tasks of `search` and `listing`. Half are run, and keep their arguments."""
        with taskq.Client(self._url) as client:
            worker = client.worker()
            for first in range(0, count, _BATCH_COUNT):
                is_run = first < count // 2
                orders = range(first, min(first + _BATCH_COUNT, count))
                client.submit_many([_spec(order, is_run=is_run) for order in orders])
                while is_run and (tasks := worker.claim([QUEUE], max_tasks=100)):
                    worker.complete_many([completed(task, b"null") for task in tasks])
        return {}

    def search(self, count: int) -> Figures:
        with taskq.Client(self._url) as client:

            def find_last() -> None:
                assert client.count(text=f"order_id={count - 1},").count == 1

            return self._least(find_last)

    def listing(self, count: int) -> Figures:
        """Subtracts a listing of one task, which leaves the cost of the further tasks."""

        def list_tasks(limit: int) -> None:
            options = ["--url", self._url, "--queue", QUEUE, "--limit", str(limit), "--json"]
            command = [str(Path(sys.executable).with_name("taskq")), "tasks", *options]
            subprocess.run(command, stdout=subprocess.DEVNULL, check=True)

        start = self._least(partial(list_tasks, 1))
        whole = self._measure(partial(list_tasks, count))
        return {name: whole[name] - start[name] for name in whole}

    def table(self, count: int) -> Figures:
        return self._least(partial(self._command, "tasks", "--queue", QUEUE, "--limit", str(count)))

    def cancel(self, count: int) -> Figures:
        with taskq.Client(self._url) as client:

            def cancel_new(count: int) -> Figures:
                handles = client.submit_many([{"queue": "cancelled"}] * count)
                task_ids = [str(handle.id) for handle in handles]
                figures = self._measure(partial(self._command, "cancel", *task_ids))
                client.actions.delete(task_ids)
                return figures

            cancel_new(1)  # This loads the command's modules.
            return cancel_new(count)

    def results(self, count: int) -> Figures:
        with taskq.App(self._url, queue="results") as app:
            charge_task = app.task(charge)
            handles = app.submit_many(charge_task.spec(order, "Ann Lee") for order in range(count))
            worker = app.client.worker()
            while tasks := worker.claim(["results"], max_tasks=100):
                worker.complete_many([completed(task, b"null") for task in tasks])
            figures = self._least(lambda: [handle.result() for handle in handles])
            app.client.actions.delete(queue="results")
            return figures

    def _command(self, *words: str) -> None:
        """Runs `taskq` in this process, because the start of a new one would hide a short load."""
        with redirect_stdout(io.StringIO()):
            exit_code = run([*words, "--url", self._url])
        assert exit_code == 0

    def models(self, count: int) -> Figures:
        return self._argument(Line, _lines(count, UTC))

    def zoned_models(self, count: int) -> Figures:
        return self._argument(Line, _lines(count, ZoneInfo("Europe/Berlin")))

    def nested_models(self, count: int) -> Figures:
        carts = [Cart(number=line.count, line=line) for line in _lines(count, UTC)]
        return self._argument(Cart, carts)

    def _argument(self, kind: type, values: list[Line] | list[Cart]) -> Figures:
        def store(values: list[kind]) -> None: ...  # type: ignore[valid-type]

        with taskq.App(self._url) as app:
            return self._least(partial(app.task(name="store")(store).spec, values))

    def django(self, count: int) -> Figures:
        import django
        from django.conf import settings
        from django.db import transaction

        backend = {"BACKEND": "taskq.contrib.django.Backend", "OPTIONS": {"url": self._url}}
        settings.configure(
            INSTALLED_APPS=["taskq.contrib.django"],
            DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
            TASKS={"default": backend},
        )
        django.setup()
        from django.tasks import default_task_backend, task

        charge_task = task(charge)

        def enqueue_all() -> None:
            with transaction.atomic():
                for order in range(count):
                    charge_task.enqueue(order, "Ann Lee")

        figures = self._least(enqueue_all)
        default_task_backend.client.purge_queue("default")
        return figures

    def _least(self, action: Action) -> Figures:
        """Repeats an action, and returns its cheapest run. The first run also warms the caches."""
        runs = [self._measure(action) for _ in range(1 + _REPEAT_COUNT)]
        return min(runs[1:], key=lambda run: run["cpu_ms"])

    def _measure(self, action: Action) -> Figures:
        cpu_before = self._cpu_secs()
        began = time.perf_counter()
        action()
        secs = time.perf_counter() - began
        return {"ms": secs * 1000, "cpu_ms": (self._cpu_secs() - cpu_before) * 1000}

    def _cpu_secs(self) -> float:
        """Returns the processor time of this process, its ended children and the node."""
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        # The first field is a thread's time in nanoseconds. `cpu_times` has steps of 10 ms.
        threads = Path(f"/proc/{self._node_pid}/task").glob("*/schedstat")
        node_ns = sum(int(thread.read_text().split()[0]) for thread in threads)
        return time.process_time() + children.ru_utime + children.ru_stime + node_ns / 1e9


def _spec(order: int, *, is_run: bool) -> taskq.TaskSpec:
    named = {"order_id": order, "customer": _CUSTOMERS[order % len(_CUSTOMERS)]}
    return taskq.TaskSpec(
        queue=QUEUE,
        name="shop.charge",
        payload=json.dumps({"args": [], "kwargs": named}, ensure_ascii=False).encode(),
        headers={"content-type": "application/json"},
        keep_args=is_run,
        tags=[f"order:{order}"] if is_run else None,
    )


def _lines(count: int, zone: tzinfo) -> list[Line]:
    first = datetime(2030, 1, 1, tzinfo=zone)
    return [
        Line(id=uuid.uuid4(), name="pen", count=number, at=first + timedelta(hours=number))
        for number in range(count)
    ]


if __name__ == "__main__":
    load, count, url, node_pid = sys.argv[1:]
    measure = getattr(Program(url, int(node_pid)), load.replace("-", "_"))
    print(json.dumps(measure(int(count))))
