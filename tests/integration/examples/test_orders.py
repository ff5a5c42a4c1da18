"""examples/orders on three nodes, through killed workers and a killed leader: each effect once."""

import runpy
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing
from decimal import Decimal
from pathlib import Path
from types import ModuleType, SimpleNamespace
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
        sold_out = client.status(ids[2])
        assert sold_out.state is taskq.TaskState.DEAD
        assert "there is no unicorn left" in sold_out.reason
        assert "cancel" in counter("wait 5", code=1)
    assert example.run(example.command("python counter.py ledger"))[0] == LEDGER


@pytest.fixture
def services(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> ModuleType:
    """Loads the example's services, with an empty database and no delay."""
    module = ModuleType("services")
    module.__file__ = str(tmp_path / "services.py")
    exec((EXAMPLES / "orders/services.py").read_text(), vars(module))
    monkeypatch.setattr(module, "ANSWER_SECS", 0)
    monkeypatch.setitem(sys.modules, "services", module)
    return module


@pytest.fixture
def shop(services: ModuleType, monkeypatch: pytest.MonkeyPatch) -> Iterator[SimpleNamespace]:
    """Loads the example's app on the test broker."""
    with Broker() as broker:
        monkeypatch.setenv("TASKQ_URL", broker.url)
        names = runpy.run_path(str(EXAMPLES / "orders/orders.py"), run_name="orders")
        with names["app"] as app:
            yield SimpleNamespace(broker=broker, app=app, order=names["order"])


def test_a_cancellation_during_the_charge_refunds_what_was_paid(
    shop: SimpleNamespace, services: ModuleType, monkeypatch: pytest.MonkeyPatch
) -> None:
    charge = services.charge

    def cancel_and_charge(*arguments: object) -> None:
        handle.cancel()
        charge(*arguments)

    monkeypatch.setattr(services, "charge", cancel_and_charge)
    handle = shop.order.submit(1, "book", Decimal(5))
    shop.broker.run(shop.app)
    assert handle.status().state is taskq.TaskState.CANCELLED
    assert services.events() == [(1, "charged 5"), (1, "refunded 5")]


def test_a_declined_charge_is_not_refunded(
    shop: SimpleNamespace, services: ModuleType, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(services, "charge", Mock(side_effect=taskq.NoRetry("declined")))
    handle = shop.order.submit(1, "book", Decimal(5))
    shop.broker.run(shop.app)
    assert "undone: orders.refund" in handle.status().reason
    assert services.events() == []


def test_a_refunded_order_is_charged_again_before_it_ships(
    shop: SimpleNamespace, services: ModuleType
) -> None:
    handle = shop.order.submit(1, "unicorn", Decimal(5))
    shop.broker.run(shop.app)
    services.SOLD_OUT.clear()
    assert shop.app.client.redrive([handle.id]) != [None]
    shop.app.client.steps.redrive(handle.id, from_step="charge")
    shop.broker.run(shop.app)
    events = [event for _, event in services.events()]
    assert events == ["charged 5", "refunded 5", "charged 5", "shipped unicorn"]
