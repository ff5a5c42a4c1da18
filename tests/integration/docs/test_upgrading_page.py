"""The upgrade guides, followed with a cluster, a worker and a program of the earlier release."""

import asyncio
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from uuid import UUID, uuid4

import pytest

from chaos.live.cluster import LiveCluster
from chaos.live.released import RELEASES, NoHistory
from chaos.live.upgrade import environment
from taskq import Client, TaskSpec
from tests.integration.docs.conftest import DOCS, beside
from tests.integration.docs.page import Reader
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.thorough, pytest.mark.timeout(240)]

SHOP = """
from contextvars import ContextVar
from datetime import date
import taskq

tenant = ContextVar("tenant")
app = taskq.App(queue="shop", name="shop", version="1.0", carry=[tenant])

def logged(function):
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)
    return wrapper

@app.periodic(every=1)
@app.task
def tick():
    pass

@app.task(unique=["day"])
def year(day: date) -> int:
    return day.year

@app.task
@logged
def double(number):
    return 2 * number

@app.task(max_retries=0)
def mended():
    return taskq.Client.pipeline.__name__  # 0.2.0 lacks it

if hasattr(app, "workflow"):
    @app.workflow
    def order(number):
        return taskq.step("add", lambda: number + 1), double.submit(number).result()
"""
WAITING = "shop.year.options(delay=3600).submit(date(2030, 1, 1)).id"
CARRIED = "shop.tenant.set('a') and shop.year.options(delay=3600).submit(date(2031, 1, 1)).id"
WORK = "shop.double.submit(21).result(timeout=30)"

SHOP_OF_0_4 = """
import taskq

app = taskq.App(queue="shop")
approved = taskq.Signal("approved")

@app.task
def double(number):
    return 2 * number

@app.task
def record(effect):
    with open("effects", "a") as file:
        print(effect, file=file)

@app.workflow(unique=["number"])
def order(number):
    taskq.step("charge", lambda: record("charge"))
    approved.wait()
    return "shipped"

@app.workflow
def rejected_order(document):
    taskq.undo(record.s("refund"))
    taskq.rollback(len(document))
"""


class Programs:
    """The user's programs in `folder`; `version` holds the variables that choose a release."""

    def __init__(self, folder: Path, url: str, version: dict[str, str]) -> None:
        self._folder, self._variables = folder, {"TASKQ_URL": url, **version}

    def values(self, *expressions: str) -> list[str]:
        head = "import sys; sys.path.append('.'); import shop; from datetime import date"
        command = [sys.executable, "-c", "\n".join([head, *(f"print({e})" for e in expressions)])]
        said = subprocess.check_output(command, cwd=self._folder, env=self._variables, text=True)
        return said.splitlines()

    def run(self, *arguments: str) -> None:
        """Runs a `taskq` command, which must succeed."""
        command = [Path(sys.executable).with_name("taskq"), *arguments]
        subprocess.run(command, cwd=self._folder, env=self._variables, check=True)

    @contextmanager
    def worker(self) -> Iterator[None]:
        command = [Path(sys.executable).with_name("taskq"), "worker", "shop:app", "--concurrency=1"]
        with subprocess.Popen(command, cwd=self._folder, env=self._variables) as worker:
            try:
                yield
            finally:
                worker.terminate()
        assert worker.returncode == 0


def unpack(version: str, folder: Path) -> dict[str, str]:
    """Unpacks a release, and returns the environment variables that choose it."""
    try:
        return environment(RELEASES[version].unpack(folder / "released"))
    except NoHistory as error:
        pytest.skip(str(error))


def test_upgrading_from_0_2(reader: Callable[..., Reader], tmp_path: Path) -> None:
    released = unpack("0.2.0", tmp_path)
    steps = (DOCS / "operations/upgrading-from-0.2.md").read_text("utf-8").split("\n## ")
    (tmp_path / "shop.py").write_text(SHOP)
    with LiveCluster(tmp_path / "nodes") as cluster, Client(cluster.url) as client:
        for node in cluster.nodes.values():
            node.environment = released
        cluster.start()
        asyncio.run(cluster.whole())
        old, new = Programs(tmp_path, cluster.url, released), Programs(tmp_path, cluster.url, {})
        operator = reader(PATH=beside(), TASKQ_URL=cluster.url)

        def the_schedule_fires() -> None:
            runs = client.schedules["tick"].status().runs
            until(lambda: client.schedules["tick"].status().runs > runs, within_secs=30)

        with old.worker():
            dead, doubled, waiting, carried = old.values(
                "shop.mended.submit().id", WORK, WAITING, CARRIED
            )
            assert doubled == "42"
            client.maps["stock"].set("pens", b"7")
            until(lambda: client.status(dead).state.name == "DEAD", within_secs=30)
            operator.follow(steps[2])
            for node in cluster.nodes.values():
                node.terminate()
                node.environment = {}
                node.spawn()
                asyncio.run(cluster.whole())
                assert old.values(WORK) == ["42"]
            operator.follow(steps[3])
            the_schedule_fires()

        with new.worker():
            assert old.values(WORK) == ["42"], "the old name of the decorated task"
            doubled, joined, not_joined = new.values(WORK, WAITING, CARRIED)
            assert (doubled, joined) == ("42", waiting)
            assert not_joined != carried
            (too_early,) = new.values("shop.order.submit(3).id")
            until(lambda: client.status(too_early).state.name == "DEAD", within_secs=30)
            operator.follow(steps[5])
            the_schedule_fires()
            client.actions.run_now([waiting])
            client.redrive([dead, too_early])
            results = [client.result(one, timeout=30) for one in (waiting, dead, too_early)]
            assert results == [b"2030", b'"pipeline"', b"[4,6]"]
        assert client.maps["stock"].get("pens") == b"7"


def submit_backlog(client: Client, name: str) -> list[UUID]:
    """Submits enough tasks with random ids to reach the index on disk, and returns their ids."""
    ids = [uuid4() for _ in range(20_000)]
    client.submit_many(TaskSpec(queue="backlog", name=name, task_id=one) for one in ids)
    return ids


def test_upgrading_from_0_4(tmp_path: Path) -> None:
    released = unpack("0.4.0", tmp_path)
    (tmp_path / "shop.py").write_text(SHOP_OF_0_4)
    effects = tmp_path / "effects"
    with LiveCluster(tmp_path / "nodes") as cluster, Client(cluster.url) as client:
        for node in cluster.nodes.values():
            node.environment = released
        cluster.start()
        asyncio.run(cluster.whole())
        old, new = Programs(tmp_path, cluster.url, released), Programs(tmp_path, cluster.url, {})

        with old.worker():
            (waiting,) = old.values("shop.order.submit(1).id")
            until(effects.exists, within_secs=30)
            backlog = submit_backlog(client, "old")
            for node in cluster.nodes.values():
                node.terminate()
                node.environment = {}
                node.spawn()
                asyncio.run(cluster.whole())
                assert old.values(WORK) == ["42"]
            new.run("check", "shop:app")

        with new.worker():
            new.run("cluster", "upgrade", "--yes")
            assert old.values(WORK) == ["42"]
            old.values("shop.approved.send(shop.order.s(1))")
            assert client.result(waiting, timeout=30) == b'"shipped"'
            large_order = "shop.rejected_order.submit('x' * 2_000_000).result(timeout=30)"
            assert new.values(large_order) == ["2000000"]
        assert effects.read_text().split() == ["charge", "refund"]

        backlog += submit_backlog(client, "new")
        backlog += submit_backlog(client, "old")
        assert [task.id for task in client.tasks(queue="backlog")] == sorted(backlog)
