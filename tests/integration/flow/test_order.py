"""Order for each key on three real nodes, through failures, sleeps, and killed workers and leaders.

With `-s`, a test prints what the nodes have used. `ORDER_KEYS` sets the size of the large one.
"""

import asyncio
import os
import time
from collections import defaultdict
from contextlib import closing
from itertools import groupby

import psutil
import pytest

import taskq
from chaos.live.gauges import anonymous_bytes
from tests.integration.app.lab import Lab
from tests.nodes import whole_cluster
from tests.waiting import until

TASKS_PER_KEY = 20
BANK = """
from zlib import crc32

app = taskq.App(queue=os.environ["Q"])
effects = os.open("effects", os.O_WRONLY | os.O_APPEND | os.O_CREAT)

def note(key, number, what):
    os.write(effects, f"{key} {number} {what}\\n".encode())

def enter(key, number):
    note(key, number, "in")
    if taskq.current_task().attempt == 1 and crc32(f"{key} {number}".encode()) % 10 == 0:
        raise OSError("the bank is down")

@app.task(name="book")
def book(key, number):
    enter(key, number)
    note(key, number, "out")

@app.workflow(name="transfer")
def transfer(key, number):
    taskq.step("in", enter, key, number)
    taskq.sleep("clearing", 0.05)
    taskq.step("out", note, key, number, "out")
"""


def submit_all(url, queue, key_count):
    """Every fifth task of a key is a workflow."""
    with taskq.App(url, queue=queue) as app:
        options = {"lane": "key", "lane_concurrency": 1, "until_end": True, "backoff": 0.05}
        book, transfer = [
            app.task(name=name, **options)(lambda key, number: None)
            for name in ("book", "transfer")
        ]
        for number in range(TASKS_PER_KEY):
            tasks = [book if (key + number) % 5 else transfer for key in range(key_count)]
            app.submit_many([task.spec(key, number) for key, task in enumerate(tasks)])


def keys_out_of_order(lines, key_count):
    """A task may repeat its effects, but all of them come before those of the next one."""
    effects = defaultdict(list)
    for key, number, what in map(str.split, lines):
        effects[int(key)].append((int(number), what))
    wanted = [(number, "out") for number in range(TASKS_PER_KEY)]
    return [
        key
        for key in range(key_count)
        if [[*own][-1] for _, own in groupby(effects[key], lambda one: one[0])] != wanted
    ]


class Usage:
    """The processor time of all processes that were nodes, and the most memory of one."""

    def __init__(self, cluster):
        self.nodes, self.secs, self.size = cluster.nodes.values(), {}, 0

    def look(self):
        for node in self.nodes:
            self.secs[node.pid] = sum(psutil.Process(node.pid).cpu_times()[:2])
            self.size = max(self.size, anonymous_bytes(node.pid))
        return f"{sum(self.secs.values()):.1f} s of CPU, at most {self.size >> 20} MiB"


LARGE = [pytest.mark.thorough, pytest.mark.timeout(1_800)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("key_count", "kill_count"),
    [
        pytest.param(30, 1, id="small"),
        pytest.param(int(os.environ.get("ORDER_KEYS", "1000")), 5, id="large", marks=LARGE),
    ],
)
def test_every_key_is_in_order(tmp_path, key_count, kill_count):
    total = key_count * TASKS_PER_KEY
    with (
        whole_cluster(tmp_path / "nodes", 3, {"broker.queue_depth_threshold": total}) as cluster,
        closing(Lab(tmp_path, cluster.url)) as lab,
    ):
        usage, began = Usage(cluster), time.monotonic()
        print("\nidle nodes:", usage.look())  # noqa: T201
        lab.write(bank=BANK)
        submit_all(cluster.url, lab.queue, key_count)
        options = "--executor=thread", "--concurrency=16", "--heartbeat-interval=1s"
        workers = [lab.work("bank:app", *options) for _ in range(2)]

        def wait_for(count):
            def is_reached():
                time.sleep(0.05)  # questions should be a small part of what is measured
                usage.look()
                return lab.client.stats().totals["completed"] >= count

            until(is_reached, within_secs=40 + total / 200, seen=lab.client.stats)

        for kill in range(1, kill_count + 1):
            wait_for(total * kill // (kill_count + 2))
            workers.pop(0).kill()
            workers.append(lab.work("bank:app", *options))
            cluster.kill(leader := asyncio.run(cluster.leader()))
            cluster.start([leader])
            asyncio.run(cluster.whole())
        wait_for(total)
        totals = lab.client.stats().totals
        print(f"{total} tasks in {time.monotonic() - began:.0f} s:", usage.look(), totals)  # noqa: T201
        assert totals["failed"] > total // 20
        assert not lab.client.lanes.list()
    assert keys_out_of_order((tmp_path / "effects").read_text().splitlines(), key_count) == []
