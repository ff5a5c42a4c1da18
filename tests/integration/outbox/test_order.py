"""The rows of a lane that runs in order."""

import pytest

from taskq import outbox
from taskq.outbox.rounds import run_round
from taskq.outbox.table import RowState


@pytest.mark.parametrize("shop", [{"queue_depth_threshold": 1}], indirect=True)
def test_no_row_passes_a_waiting_one_of_its_lane(shop, db, url):
    ordered = shop.ship.options(lane="ann", lane_concurrency=1, until_end=True)
    filling = shop.ship.submit("filling")
    outbox.add(db, ordered.spec("first"))
    db.commit()
    assert shop.drain(url) == 0
    filling.cancel()
    outbox.add(db, ordered.spec("second"))
    db.commit()
    run_round(outbox.adding._join(db).table, shop.app.client.core.channel, RowState.NEW)
    db.commit()
    assert shop.run() == []
    assert (shop.drain(url), shop.run()) == (1, ["first"])


ORDERED = {"lane": "ann", "lane_concurrency": 1, "until_end": True}


@pytest.mark.parametrize("shop", [{"queue_bytes_threshold": 20_000}], indirect=True)
def test_a_small_row_does_not_pass_a_large_one_of_its_lane(shop, db, url):
    ordered = shop.ship.options(**ORDERED)
    large = "x" * 12_000
    filling = shop.ship.submit(large)
    for order in ("before", large, "after"):
        outbox.add(db, ordered.spec(order))
    outbox.add(db, shop.ship.spec("unrelated"))
    db.commit()
    assert shop.drain(url) == 2
    filling.cancel()
    assert shop.drain(url) == 2
    assert [order for order in shop.run() if order != "unrelated"] == ["before", large, "after"]


def test_a_refused_row_does_not_stop_the_rest_of_its_lane(shop, db, url):
    for number in range(7):
        limits = ["missing"] if number == 3 else []
        outbox.add(db, shop.ship.options(**ORDERED, limits=limits).spec(number))
    db.commit()
    assert shop.drain(url) == 6
    assert shop.run() == [0, 1, 2, 4, 5, 6]
