"""Batches and long tasks share the slots of a worker, and neither starves."""

from contextlib import closing

import pytest

from taskq import TaskSpec
from taskq.testing import Broker
from tests.integration.app.lab import Lab
from tests.waiting import until

pytestmark = pytest.mark.slow

# Runs of 1.3 s are longer than a worker keeps a task that waits for a slot.
APP = """
import asyncio, time
app = taskq.App()

def began(name, count=1):
    with open("began", "a") as file:
        file.write(f"{name} {count}\\n")

def define(name, secs, **options):
    def plain(given=None):
        began(name, len(given or "1"))
        time.sleep(secs)

    async def coroutine(given=None):
        began(name, len(given or "1"))
        await asyncio.sleep(secs)

    app.task(name=name, **options)(coroutine if os.environ["KIND"] == "coroutine" else plain)

define("long", 1.3)
define("short", 0)
define("batch", 0, batch=100, batch_wait=0.5)
define("long-batch", 1.3, batch=2, batch_wait=0.5)
"""


class Shop:
    def __init__(self, lab, client):
        self.lab, self.client = lab, client
        lab.write(shop=APP)

    def submit(self, name, queue, count=1, **options):
        specs = [TaskSpec(queue=queue, name=name, payload=b'{"args":[""]}', **options)] * count
        return self.client.submit_many(specs)

    def work(self, executor="thread", *options):
        words = (
            "--queue=first",
            "--queue=second",
            f"--executor={executor}",
            "--concurrency=1",
            *options,
        )
        self.lab.work("shop:app", *words, KIND=executor)

    def began(self, count):
        """The first runs, when there are so many."""
        path = self.lab.folder / "began"
        until(lambda: path.exists() and path.read_text().count("\n") >= count)
        return path.read_text().splitlines()[:count]


@pytest.fixture
def shop(tmp_path):
    with Broker() as broker, closing(Lab(tmp_path, broker.url)) as lab:
        yield Shop(lab, broker.client())


@pytest.mark.parametrize(
    ("options", "terms"),
    [
        (("process",), {}),
        (("process", "--concurrency=2"), {}),
        (("coroutine",), {}),
        (("thread", "--prefetch=3"), {}),
        (("thread", "--prefetch=0"), {"lane": "north"}),
        (("thread",), {"limits": ["api"]}),
    ],
    ids=str,
)
def test_a_batch_keeps_its_place_before_long_tasks(shop, options, terms):
    shop.client.limits.put("api", rate="100/h")
    shop.submit("batch", "first", 7, **terms)
    shop.submit("long", "second", 20, **terms)
    shop.work(*options)
    assert "batch 7" in shop.began(2 if "--concurrency=2" in options else 1)


def test_a_task_with_a_limit_goes_first_only_once(shop):
    shop.client.limits.put("api", rate="100/h")
    shop.submit("batch", "first", unique="key")
    shop.submit("long", "second", 20, limits=["api"])
    shop.work()
    began = shop.began(3)
    assert began[0] == "long 1"
    assert "batch 1" in began


def test_a_batch_that_fills_slowly_is_not_overtaken_by_a_backlog_of_full_ones(shop):
    shop.submit("batch", "first")
    shop.submit("long-batch", "second", 40)
    shop.work()
    assert shop.began(2) == ["batch 1", "long-batch 2"]


def test_batches_that_keep_coming_leave_turns_to_other_tasks(shop):
    shop.submit("long-batch", "first")
    (other,) = shop.submit("long", "second")
    shop.work()
    assert shop.began(1) == ["long-batch 1"]
    shop.submit("long-batch", "first")
    assert shop.began(3) == ["long-batch 1", "long 1", "long-batch 1"]
    assert other.status().attempt == 1


def test_a_task_in_a_backlog_of_batches_keeps_its_place(shop):
    shop.submit("long-batch", "first", 2)
    shop.submit("long", "first")
    shop.submit("long-batch", "first", 40)
    shop.work()
    assert shop.began(2) == ["long-batch 2", "long 1"]


def test_short_tasks_run_while_a_batch_fills(shop):
    shop.submit("short", "first")
    shop.work()
    shop.began(1)
    shop.client.pause_queue("first")
    for _ in range(5):
        shop.submit("batch", "first")
        shop.submit("short", "first")
    shop.client.resume_queue("first")
    assert shop.began(7) == ["short 1"] * 6 + ["batch 5"]


def test_hidden_and_visible_tasks_do_not_share_a_batch(shop):
    for headers in ({}, {"taskq-hide-args": "yes"}) * 2:
        shop.submit("batch", "first", headers=headers)
    shop.work()
    sizes = [int(line.split()[1]) for line in shop.began(2)]
    assert max(sizes) <= 2
