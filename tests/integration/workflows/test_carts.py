"""Senders fill carts that end when they are idle, while leaders and workers are killed."""

import asyncio
import itertools
import random
import runpy
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from types import SimpleNamespace

import pytest

import taskq
from tests.integration.app.lab import Lab
from tests.nodes import whole_cluster
from tests.waiting import until

pytestmark = pytest.mark.slow

SHOP = """
app = taskq.App(URL)
added = taskq.Signal("added", str, answer=tuple[str, int])
size = taskq.Value("size", int)

@app.workflow(name="cart", unique=["user"])
def cart(user: int) -> list[str]:
    items = []
    size.set(0)
    for item in added.each(idle=0.5):
        items.append(item)
        size.set(len(items))
        added.answer((str(taskq.current_task().id), len(items)))
        if len(items) == 4 and user % 2:
            break
    taskq.sleep("checkout", 0.1)
    return items
"""


class Senders:
    def __init__(self, shop, user_count):
        self.shop, self.user_count, self.stop = shop, user_count, threading.Event()
        # By item, its cart and its place there; None if it was only sent.
        self.accepted = {}

    def send(self, sender):
        chance, shop, sizes = random.Random(sender), self.shop, {}
        for number in itertools.takewhile(lambda _: not self.stop.is_set(), range(5_000)):
            item, to = f"{sender}.{number}", shop.cart.spec(chance.randrange(self.user_count))
            if chance.random() < 0.3:
                repeated(shop.added.send, to, item, start=True, key=item)
                self.accepted[item] = None
                continue
            answer = repeated(shop.added.ask, to, item, start=True, key=item, timeout=2)
            assert repeated(shop.added.ask, to, item, start=True, key=item, timeout=2) == answer
            self.accepted[item] = answer
            sizes[answer[0]] = max(answer[1], sizes.pop(answer[0], 0))
            for cart in list(sizes)[-2:]:
                before, sizes[cart] = sizes[cart], repeated(shop.size.get, cart, app=shop.app)
                assert sizes[cart] >= before


def repeated(call, *args, **kwargs):
    for _ in range(60):
        with suppress(
            TimeoutError, taskq.OutcomeUnknown, taskq.ConnectionFailed, taskq.Unavailable
        ):
            return call(*args, **kwargs)
    raise AssertionError(f"{call} never succeeds")


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("user_count", "kill_count"), [(10, 1), pytest.param(100, 10, marks=pytest.mark.thorough)]
)
def test_each_item_is_in_exactly_one_cart(tmp_path, user_count, kill_count):
    with whole_cluster(tmp_path / "nodes") as cluster, closing(Lab(tmp_path, cluster.url)) as lab:
        lab.write(shop=SHOP.replace("URL", repr(cluster.url)))
        shop = SimpleNamespace(**runpy.run_path(str(tmp_path / "shop.py")))
        senders = Senders(shop, user_count)

        def new_worker():
            return lab.work("shop:app", "--executor=thread", "--heartbeat-interval=500ms")

        def go_on():
            goal = len(senders.accepted) + 3 * user_count
            until(
                lambda: len(senders.accepted) > goal or any(one.done() for one in runs),
                within_secs=120,
            )

        workers = [new_worker(), new_worker()]
        with shop.app, ThreadPoolExecutor(20) as pool:
            runs = [pool.submit(senders.send, number) for number in range(20)]
            try:
                for _ in range(kill_count):
                    go_on()
                    workers.pop(0).kill()
                    workers.append(new_worker())
                    go_on()
                    cluster.kill(leader := asyncio.run(cluster.leader()))
                    cluster.start([leader])
                    asyncio.run(cluster.whole())
                go_on()
            finally:
                senders.stop.set()
            for run in runs:
                run.result()
            until(lambda: is_idle(lab.client.stats().totals), within_secs=120)
            carts = {str(one.id): shop.app.handle(one.id).result() for one in lab.client.tasks()}

    assert len(carts) > user_count
    assert sorted(itertools.chain(*carts.values())) == sorted(senders.accepted)
    for item, answer in senders.accepted.items():
        assert answer is None or carts[answer[0]][answer[1] - 1] == item
    print(f"{len(senders.accepted):,} items in {len(carts):,} carts")  # noqa: T201


def is_idle(totals):
    return totals["submitted"] == totals["completed"]
