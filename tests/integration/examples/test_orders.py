"""examples/orders on three nodes, through killed workers and a killed leader: each effect once."""

from __future__ import annotations

import runpy
import sqlite3
import sys
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal
from unittest.mock import Mock

import pytest

import taskq
from taskq.testing import Broker
from tests.integration.examples.conftest import EXAMPLES, Example
from tests.waiting import until

LEDGER = """\
order 1: charged 12.50
order 1: shipped book
order 2: charged 4000
order 2: shipped piano
order 3: charged 99
order 3: refunded 99
order 4: charged 500
order 4: refunded 500
order 5: charged 600
order 5: refunded 600
"""


@pytest.mark.slow
def test_every_order_ends_right(example: Example) -> None:
    def counter(words: str, code: int = 0) -> str:
        return "".join(example.run(f"python counter.py {words}", code)).strip()

    def has(order: int, event: str) -> bool:
        with closing(sqlite3.connect(example.folder / "shop.db")) as database:
            query = "SELECT 1 FROM events WHERE number = ? AND event LIKE ?"
            return bool(database.execute(query, (order, f"{event} %")).fetchall())

    def kill_a_worker_after(order: int, event: str) -> None:
        """The service has had its effect. Its answer does not come before the kill."""
        slow = "import services; services.ANSWER_SECS = 600\nfrom orders import app\n"
        (example.folder / "slow.py").write_text(slow)
        worker = example.start(example.command("taskq worker").replace("orders:", "slow:"))
        until(lambda: has(order, event), event)
        worker.kill()

    up = example.up()
    assert counter("ledger") == ""
    ids = [example.run(example.command(f"python counter.py place {n}"))[0].strip() for n in "123"]
    with taskq.Client(example.url) as client:
        ids += [counter("place 4 harp 500"), counter("place 5 harp 600")]
        kill_a_worker_after(2, "charged")

        worker = example.start(example.command("taskq worker"))
        until(lambda: all(client.status(ids[place]).finished for place in (0, 2)))
        until(lambda: all(client.status(ids[place]).suspended for place in (1, 3, 4)))
        worker.kill()
        up.kill_leader(client)

        example.run(example.command("python counter.py approve"))
        counter("reject 4 Bob")
        counter("cancel 5")
        kill_a_worker_after(4, "refunded")

        example.start(example.command("taskq worker"))
        assert counter("wait 2").startswith("shipped in parcel P-")
        assert client.result(ids[3]) == b'"refunded: rejected by Bob"'
        assert counter("place 1 book 12.50") == ids[0]
        assert b"refunded: " in client.result(ids[2])
        assert b"there is no unicorn left" in client.result(ids[2])
        (shipment,) = client.dead()
        assert client.redrive([shipment.id]) == [None]
        assert client.result(shipment.id, timeout=30) == b'"none"'
        assert "cancel" in counter("wait 5", code=1)
    assert example.run(example.command("python counter.py ledger"))[0] == LEDGER


@dataclass
class Payment:
    id: int


def test_a_cancel_during_the_charge_stops_a_small_order(monkeypatch: pytest.MonkeyPatch) -> None:
    services = Mock(SoldOutError=KeyError, Payment=Payment)
    services.charge = lambda *_: handle.cancel() and Payment(7)
    monkeypatch.setitem(sys.modules, "services", services)
    with Broker() as broker:
        monkeypatch.setenv("TASKQ_URL", broker.url)
        shop = runpy.run_path(str(EXAMPLES / "orders/orders.py"), run_name="orders")
        with shop["app"] as app:
            handle = shop["order"].submit(1, "book", Decimal(5))
            broker.run(app)
            assert handle.status().state.name == "CANCELLED"
    assert [name for name, *_ in services.method_calls] == ["refund"]
