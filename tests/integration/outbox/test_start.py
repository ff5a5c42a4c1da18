"""Rows of signals with `start=True`."""

from datetime import timedelta
from uuid import UUID

import msgpack
import pytest

import taskq
from taskq import outbox
from taskq.cli.main import run
from taskq.outbox import entries
from tests.integration.gateway.page.carts import IDLE_SECS, added, carts, paid
from tests.integration.outbox.conftest import query, states
from tests.integration.outbox.test_rows import REFUSED, WAITING, crash_before_delete

pytestmark = pytest.mark.parametrize("empty_url", ["sqlite"], indirect=True)


@pytest.fixture
def ann(shop):
    return carts(shop.app).cart.spec("ann")


def add(db, *specs):
    for spec in specs:
        outbox.add(db, spec)
    db.commit()


def contents(shop):
    """The result of each cart; None for one that is open."""
    shop.run()
    client = shop.app.client
    found = [client.status(one.id) for one in client.search(name="cart")]
    return sorted((client.result(one.id) if one.finished else None for one in found), key=str)


def test_rows_keep_their_order_among_plain_signals(shop, db, url, ann):
    add(db, *(added.spec(ann, price, start=price % 3 > 0) for price in range(1, 8)), paid.spec(ann))
    assert (shop.drain(url), contents(shop)) == (8, [b"[1,2,3,4,5,6,7]"])


@pytest.mark.parametrize("is_open", [False, True])
def test_a_late_repeat_starts_no_second_cart(shop, db, url, ann, monkeypatch, is_open):
    if is_open:
        shop.app.client.submit_spec(ann)
    add(db, added.spec(ann, 1, start=True), added.spec(ann, 2, start=True))
    crash_before_delete(shop, url, monkeypatch)
    paid.send(ann)
    shop.run()
    shop.broker.advance(timedelta(days=6))
    assert (shop.drain(url), contents(shop)) == (2, [b"[1,2]"])


def test_a_closed_signal_refuses_a_plain_row_and_passes_a_start_on(shop, db, url, ann):
    added.send(ann, 1, start=True)
    shop.run()
    shop.broker.advance(IDLE_SECS)
    shop.run()
    add(db, added.spec(ann, 2), added.spec(ann, 3, start=True), paid.spec(ann, start=True))
    assert (shop.drain(url), states(url)) == (2, [REFUSED])
    assert "has closed the signal" in query(url, "SELECT error FROM taskq_outbox")[0][0]
    taskq.Signal("shipped").send(ann)
    assert contents(shop) == [b"[1]", b"[3]"]


def test_a_row_beyond_max_age_needs_an_operator(shop, db, url, ann, caplog):
    add(db, paid.spec(ann, start=True))
    query(url, "UPDATE taskq_outbox SET added_ms = added_ms - 90000000")
    assert (shop.drain(url, max_age=3600), states(url)) == (0, [REFUSED])
    assert f"signal paid to {ann.unique}, with start" in caplog.text
    assert run(["outbox", "retry", "--all", "--database", url]) == 0
    assert (shop.drain(url), contents(shop)) == (1, [b"[]"])


@pytest.mark.parametrize(("receiver", "left"), [("", []), (str(UUID(int=1)), [REFUSED])])
def test_an_old_row_is_sent_unless_a_relay_has_tried_it(shop, db, url, ann, receiver, left):
    add(db, paid.spec(ann, start=True))
    query(url, f"UPDATE taskq_outbox SET added_ms = 0, receiver = '{receiver}'")
    assert (shop.drain(url), states(url)) == (1 - len(left), left)


def test_a_relay_of_format_1_holds_only_the_rows_of_that_key(shop, db, url, ann, monkeypatch):
    add(db, added.spec(ann, 1, start=True), paid.spec(ann), shop.ship.spec("other"))
    with monkeypatch.context() as patch:
        patch.setattr(entries, "VERSION", 1)
        assert (shop.drain(url), states(url)) == (1, [WAITING, WAITING])
    assert (shop.drain(url), contents(shop)) == (2, [b"[1]"])


def test_a_damaged_row_is_refused(shop, db, url, ann):
    add(db, paid.spec(ann, start=True))
    db.execute("UPDATE taskq_outbox SET body = ?", [msgpack.packb([2, "start", "a", "b", b"", []])])
    db.commit()
    assert (shop.drain(url), states(url)) == (0, [REFUSED])


def test_an_encrypted_row(shop, db, url):
    with taskq.App(shop.broker.url, codec=taskq.Encrypted([taskq.Encrypted.create_key()])) as app:
        ann = carts(app).cart.spec("ann")
        add(db, added.spec(ann, 987654321, start=True, key="click"))
        assert b"987654321" not in query(url, "SELECT body FROM taskq_outbox")[0][0]
        assert shop.drain(url) == 1
        shop.broker.run(app)
        assert added.ask(ann, 0, key="click", timeout=0) == 987654321


@pytest.mark.parametrize("start", [False, True])
def test_rows_wait_in_order_while_their_workflow_is_dead(shop, db, url, start):
    divisors, booked = [1, 1, 1, 0], []

    @shop.app.workflow(unique=True, max_retries=0)
    def account():
        for item in added.each():
            taskq.step(str(item), lambda one: booked.append(one // divisors.pop()), item)

    added.send(handle := account.submit(), 1)
    shop.run()
    add(db, added.spec(account.spec(), 2, start=start))
    assert (shop.drain(url), states(url)) == (0, [WAITING])
    shop.app.client.redrive([handle.id])
    add(db, added.spec(account.spec(), 3, start=start))
    assert shop.drain(url) == 2
    shop.run()
    assert booked == [1, 2, 3]
