"""After a long outage, a row is sent unless it could make a second task."""

from datetime import UTC, datetime, timedelta

import pytest

from taskq import outbox
from taskq.cli.main import run
from taskq.outbox.table import RowState
from taskq.testing import Broker, engine
from tests.integration.outbox.conftest import Shop, query, states
from tests.integration.outbox.test_rows import crash_before_delete

REFUSED = RowState.REFUSED
DAY_MS = 86_400_000


def make_older(url, days):
    query(url, f"UPDATE taskq_outbox SET added_ms = added_ms - {days * DAY_MS}")


def add(shop, db, order):
    handle = outbox.add(db, shop.ship.spec(order))
    db.commit()
    return handle


def test_the_rows_of_a_weekend_run_once(shop, db, url, monkeypatch):
    add(shop, db, "sent before")
    crash_before_delete(shop, url, monkeypatch)
    shop.run()
    add(shop, db, "never sent")
    make_older(url, 3)
    assert (shop.drain(url), shop.run(), states(url)) == (2, ["sent before", "never sent"], [])


def test_an_explicit_max_age_holds(shop, db, url):
    add(shop, db, "late")
    make_older(url, 2)
    relay = ["outbox", "relay", "--once", "--database", url, "--url", shop.broker.url]
    assert run([*relay, "--max-age", "1d"]) == 1
    assert (shop.run(), states(url)) == ([], [REFUSED])
    assert run(["outbox", "retry", "--all", "--database", url]) == 0
    assert (shop.drain(url), shop.run()) == (1, ["late"])


@pytest.mark.parametrize(
    ("shop", "by_hand"),
    [({"retention_ms": DAY_MS}, False), ({"retention_size_max": 1}, False), ({}, True)],
    indirect=["shop"],
)
def test_a_row_whose_task_was_removed_is_refused(shop, db, url, monkeypatch, by_hand):
    handle = add(shop, db, "once")
    crash_before_delete(shop, url, monkeypatch)
    shop.run()
    if by_hand:
        shop.app.client.actions.delete(task_ids=[handle.id])
    shop.broker.advance(timedelta(days=2))
    make_older(url, 2)
    assert (shop.drain(url), shop.run(), states(url)) == (0, ["once"], [REFUSED])


def test_a_full_cluster_vouches_for_the_time_since_its_oldest_task(db, url):
    friday = datetime.now(UTC) - timedelta(days=3)
    with Broker(start=friday, settings={"retention_size_max": 2_000}) as broker:
        shop = Shop(broker)
        with shop.app:
            for order in range(50):
                shop.ship.submit(order)
            shop.run()
            broker.advance(timedelta(days=3))
            assert 0 < shop.app.client.stats().totals["removed"] < 50
            add(shop, db, "Thursday")
            make_older(url, 2)
            add(shop, db, "Saturday")
            make_older(url, 2)
            assert (shop.drain(url), shop.run()[50:], states(url)) == (1, ["Saturday"], [REFUSED])


@pytest.mark.parametrize("shop", [{"dead_retention_ms": DAY_MS}], indirect=True)
def test_dead_letters_count_among_the_kept_tasks(shop):
    @shop.app.task(max_retries=0)
    def fail():
        raise KeyError

    fail.submit()
    shop.run()
    stats = shop.app.client.stats()
    assert stats.states["dead"] == 1
    assert stats.wall_ms - stats.kept_since_wall_ms == DAY_MS


def test_a_node_that_does_not_tell_what_it_keeps_gets_no_old_row(shop, db, url, monkeypatch):
    monkeypatch.setattr(engine, "kept_since_wall_ms", lambda _: 0)
    add(shop, db, "unknown")
    make_older(url, 2)
    assert (shop.drain(url), states(url)) == (0, [REFUSED])
