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
