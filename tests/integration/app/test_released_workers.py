"""Typed arguments and new options in a deploy during which the released version still runs."""

import runpy
from collections.abc import Iterator
from contextlib import closing
from datetime import date
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace

import pytest

import taskq
from chaos.live.node import LiveNode
from chaos.live.released import RELEASES, NoHistory
from chaos.live.upgrade import environment
from tests.integration.app.lab import Lab
from tests.nodes import bring_up
from tests.waiting import until

OLD = """
from decimal import Decimal
assert not hasattr(taskq, "Retry"), "the released version"
app = taskq.App()

@app.task(name="ship")
def ship(order: dict):
    return {"due": order["due"], "price": str(Decimal(order["price"]) * 2), "by": "old"}
"""
NEW = """
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
tenant = ContextVar("tenant", default="nobody")
app = taskq.App(carry=[tenant])

@dataclass
class Order:
    due: date
    price: Decimal
    by: str = ""

@app.task(name="ship")
def ship(order: Order) -> Order:
    return Order(order.due, order.price * 2, tenant.get())

@app.task(name="years", batch=10, batch_wait=0.01)
def years(days: list[date]) -> list[int]:
    return [day.year for day in days]

troubles = [taskq.Retry(after=0.01), taskq.Pause("api", 0.01), taskq.Retry(after=0.01, counts=True)]

@app.task(name="busy", max_retries=1, backoff=0.01)
def busy():
    if troubles:
        raise troubles.pop()
    return taskq.current_task().attempt
"""
OLD_PRODUCER = """
import old
print(old.ship.submit({"due": "2030-01-02", "price": "1.5"}).result(timeout=60))
"""
DAY = date(2030, 1, 2)


@pytest.fixture
def released(tmp_path: Path) -> dict[str, str]:
    try:
        return environment(RELEASES["0.1.0"].unpack(tmp_path / "released"))
    except NoHistory as error:
        pytest.skip(str(error))


@pytest.fixture
def old_node(tmp_path: Path, released: dict[str, str]) -> Iterator[LiveNode]:
    with LiveNode(tmp_path / "node", environment=released) as node:
        node.knows_gateway = False
        bring_up(node)
        yield node


@pytest.mark.slow
def test_producers_then_workers_then_the_node(
    tmp_path: Path, old_node: LiveNode, released: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TASKQ_URL", old_node.url)
    with closing(Lab(tmp_path, old_node.url)) as lab:
        lab.write(old=OLD, new=NEW)
        new = SimpleNamespace(**runpy.run_path(str(tmp_path / "new.py")))
        new.tenant.set("acme")
        ship, order = new.ship.options(soft_timeout=60), new.Order(DAY, Decimal("9.90"))

        def shipped_by() -> str:
            result = ship.submit(order).result(timeout=60)
            assert (result.due, result.price) == (DAY, Decimal("19.80"))
            return result.by

        with new.app:
            old_worker = lab.work("old:app", "--executor=thread", **released)
            assert shipped_by() == "old"
            unknown = new.years.submit(DAY)
            until(lambda: "does not know" in lab.log(0), within_secs=30)
            with pytest.raises(taskq.RequestRefused, match=r"(?i)upgrade"):
                ship.options(unique=True).submit(order)

            lab.work("new:app", "--concurrency=1")
            until(lambda: shipped_by() == "acme", within_secs=60)
            old_worker.terminate()
            assert old_worker.wait(30) == 0
            assert unknown.result(timeout=60) == 2030
            assert new.busy.submit().result(timeout=60) == 2

            old_node.kill()
            old_node.environment = {}
            old_node.knows_gateway = True
            bring_up(old_node)
            assert shipped_by() == "acme"
            assert lab.start("-c", OLD_PRODUCER, PYTHONPATH=released["PYTHONPATH"]).wait(60) == 0
            assert lab.log() == "{'due': '2030-01-02', 'price': '3.0', 'by': 'nobody'}\n"
