"""Producers and workers in a deploy during which the previous release still runs."""

import runpy
from contextlib import closing
from datetime import date
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace

import pytest

from chaos.live.released import RELEASES, NoHistory
from chaos.live.upgrade import environment
from tests.integration.app.lab import Lab
from tests.nodes import bring_up, serving_node
from tests.waiting import until

# Defines `release` in a program, as "previous" or "present".
RELEASE = """
release = "previous" if taskq.__path__[0].endswith("/released/taskq") else "present"
"""
SHOP = """
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
app = taskq.App()

@dataclass
class Order:
    due: date
    price: Decimal
    worker_release: str = ""

@app.task(name="ship")
def ship(order: Order) -> Order:
    return Order(order.due, order.price * 2, release)
"""
PRODUCER = """
from shop import Decimal, Order, date, ship
print(ship.submit(Order(date(2030, 1, 2), Decimal("1.5"))).result(timeout=60).price)
"""
DAY = date(2030, 1, 2)


def environment_of_previous_release(folder: Path) -> dict[str, str]:
    """Returns the environment variables with which a process runs the previous release."""
    try:
        return environment(RELEASES["0.6.0"].unpack(folder / "released"))
    except NoHistory as error:
        pytest.skip(str(error))


@pytest.mark.slow
def test_producers_then_workers_then_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    released = environment_of_previous_release(tmp_path)
    with (
        serving_node(tmp_path / "node", environment=released) as node,
        closing(Lab(tmp_path, node.url)) as lab,
    ):
        monkeypatch.setenv("TASKQ_URL", node.url)
        lab.write(shop=RELEASE + SHOP)
        shop = SimpleNamespace(**runpy.run_path(str(tmp_path / "shop.py")))

        def release_that_ships() -> str:
            shipped = shop.ship.submit(shop.Order(DAY, Decimal("9.90"))).result(timeout=60)
            assert shipped.due == DAY
            assert shipped.price == Decimal("19.80")
            return shipped.worker_release

        with shop.app:
            old_worker = lab.work("shop:app", "--executor=thread", **released)
            assert release_that_ships() == "previous"

            lab.work("shop:app", "--concurrency=1")
            until(lambda: release_that_ships() == "present", within_secs=60)
            old_worker.terminate()
            assert old_worker.wait(30) == 0

            node.kill()
            node.environment = {}
            bring_up(node)
            assert release_that_ships() == "present"
            old_producer = lab.start("-c", PRODUCER, PYTHONPATH=released["PYTHONPATH"])
            assert old_producer.wait(60) == 0
            assert lab.log() == "3.0\n"
