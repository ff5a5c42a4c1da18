"""A full queue, or a function with too many dead letters, holds up only its own rows."""

import pytest

import taskq
from taskq import outbox
from taskq.outbox.rounds import run_round
from taskq.outbox.table import RowState, Table
from tests.integration.outbox.conftest import query, states
from tests.waiting import until

SHARE = {"queue_depth_threshold": 2, "queue_bytes_threshold": 20_000}
small_share = pytest.mark.parametrize("shop", [SHARE], indirect=True)


def fill_queue(shop):
    """Fills the queue "imports", and returns a task that it refuses."""
    task = shop.ship.options(queue="imports")
    for _ in range(SHARE["queue_depth_threshold"]):
        task.submit("filling")
    return task


def fill_dead_letters(shop):
    """Returns a task of the default queue whose dead letters leave no room for it."""

    @shop.app.task(name="broken", max_retries=0)
    def broken(_text):
        raise KeyError

    with pytest.raises(taskq.QueueFull, match="dead letters"):  # noqa: PT012
        while True:
            broken.submit("x" * 1_000)
            shop.run()
    return broken


@small_share
@pytest.mark.parametrize("fill", [fill_queue, fill_dead_letters])
def test_a_long_backlog_delays_no_other_row(shop, db, url, monkeypatch, fill):
    monkeypatch.setattr("taskq.outbox.relay._RETRY_SECS", 3_600)  # only one sweep
    monkeypatch.setattr(Table.batch, "__defaults__", (0, 2, *Table.batch.__defaults__[2:]))
    refused = fill(shop)
    for _ in range(12):
        outbox.add(db, refused.spec("x" * 1_000))
    db.commit()
    assert shop.drain(url) == 0
    blocking = [shop.ship.submit("blocking") for _ in range(2)]
    other = outbox.add(db, shop.ship.spec("other"))
    db.commit()
    run_round(outbox.adding._join(db).table, shop.app.client.core.channel, RowState.NEW)
    db.commit()
    assert states(url) == [RowState.WAITING] * 13
    blocking[0].cancel()
    with outbox.Relay(url, shop.app):
        until(lambda: len(states(url)) == 12)
    assert other.status().state is taskq.TaskState.READY


@small_share
def test_a_row_that_has_waited_for_weeks_is_sent_once_its_function_has_room(shop, db, url):
    broken = fill_dead_letters(shop)
    handle = outbox.add(db, broken.spec("x" * 1_000))
    outbox.add(db, shop.ship.spec("other"))
    db.commit()
    assert shop.drain(url) == 1
    query(url, "UPDATE taskq_outbox SET added_ms = 0")
    assert shop.drain(url) == 0
    assert states(url) == [RowState.WAITING]
    shop.app.client.delete_dead(task.id for task in shop.app.client.dead())
    assert shop.drain(url) == 1
    assert handle.status().state is taskq.TaskState.READY


@small_share
def test_another_function_does_not_pass_a_waiting_row_of_its_ordered_lane(shop, db, url):
    ordered = {"lane": "ann", "lane_concurrency": 1, "until_end": True}
    broken = fill_dead_letters(shop)
    outbox.add(db, broken.options(**ordered).spec("x" * 1_000))
    outbox.add(db, shop.ship.options(**ordered).spec("second"))
    db.commit()
    assert shop.drain(url) == 0
    assert states(url) == [RowState.WAITING] * 2
