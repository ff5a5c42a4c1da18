"""What becomes of rows: on the broker in memory, with SQLite and PostgreSQL."""

import json
import logging
import socket
import time
import urllib.request
from contextlib import closing
from datetime import timedelta
from functools import partialmethod

import msgpack
import pytest

import taskq
from chaos.ports import free_port
from taskq import outbox
from taskq.cli.main import run
from taskq.functions.encryption import Encrypted
from taskq.outbox import metrics
from taskq.outbox.table import BATCH_COUNT, Table
from tests.integration.outbox.conftest import Shop, connect, query, states
from tests.waiting import until

NEW, WAITING, REFUSED = range(3)
small = pytest.mark.parametrize("shop", [{"queue_depth_threshold": 2}], indirect=True)


def crash_before_delete(shop, url, monkeypatch):
    """A relay sends all it can, and dies before it has deleted anything."""

    def delete(_table, ids):
        if ids:
            raise SystemExit

    with monkeypatch.context() as patch:
        patch.setattr(Table, "delete", delete)
        with pytest.raises(SystemExit):
            shop.drain(url)


def test_only_what_is_committed_arrives(shop, db, url):
    outbox.add(db, shop.ship.spec("rolled back"))
    db.rollback()
    kept = outbox.add(db.cursor(), shop.ship.spec("kept"))
    db.execute("SAVEPOINT inner_part")
    outbox.add(db, shop.ship.spec("undone"))
    db.execute("ROLLBACK TO inner_part")
    assert shop.drain(url) == 0
    for early in (kept.status, kept.cancel):
        with pytest.raises(taskq.NotFound):
            early()
    with pytest.raises(TimeoutError, match="has not arrived from the outbox"):
        kept.result(timeout=0.01)
    with pytest.raises(TimeoutError, match="has not arrived from the outbox"):
        list(kept.stream(timeout=0.01))
    db.commit()
    assert (shop.drain(url), shop.run(), states(url)) == (1, ["kept"], [])
    assert (kept.result(), kept.status().id, kept.joined) == ("kept", kept.id, False)


@pytest.mark.parametrize("options", [{}, {"unique": "key"}])
def test_a_handle_keeps_its_time_out_if_the_cluster_is_silent(db, options):
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        taskq.App(f"taskq://127.0.0.1:{silent.getsockname()[1]}", timeout=20) as app,
    ):
        handle = outbox.add(db, app.by_name("ship").options(**options).spec(1))
        began = time.monotonic()
        with pytest.raises(TimeoutError, match="the cluster does not answer"):
            handle.result(0.05)
        assert time.monotonic() - began < 10


def test_the_handle_of_a_rollback_does_not_wait_for_ever(shop, db):
    with taskq.App(shop.broker.url, timeout=0.3) as app:
        handle = outbox.add(db, app.by_name("ship").spec(1))
        db.rollback()
        with pytest.raises((taskq.NotFound, taskq.ConnectionFailed)):
            handle.result()


def test_options_mean_what_they_mean_in_a_submit(shop, db, url):
    shop.app.limits.put("mails", concurrency=1)
    for when in ({"delay": 60}, {"at": shop.broker.now + timedelta(hours=1)}):
        options = when | {"priority": "high", "ttl": 90, "lane": "acme", "tags": ["a,b"]}
        options |= {"limits": ["mails"], "headers": {"h": "1"}, "max_retries": 9, "timeout": 7}
        direct = shop.ship.options(**options).submit(1)
        added = outbox.add(db, shop.ship.options(**options).spec(1))
        db.commit()
        shop.drain(url)
        one, other = (
            {name: getattr(status, name) for name in status.__slots__ if name != "id"}
            for status in (direct.status(), added.status())
        )
        assert one == other


def test_a_graph_and_the_last_of_a_debounce(shop, db, url):
    graph = outbox.add(db, taskq.chain(shop.ship.spec("part"), shop.ship).spec())
    for number in range(5):
        outbox.add(db, shop.ship.options(unique="k", debounce=5).spec(number))
    db.commit()
    shop.drain(url)
    shop.broker.advance(5)
    assert (sorted(map(str, shop.run())), graph.result()) == (["4", "part", "part"], "part")


def test_a_repeat_makes_no_second_task(shop, db, url, monkeypatch):
    holder = shop.ship.options(unique="k").submit("holder")
    outbox.add(db, shop.ship.spec("plain"))
    joiner = outbox.add(db, shop.ship.options(unique="k").spec("joiner"))
    known, stream = {joiner}, joiner.stream()
    db.commit()
    crash_before_delete(shop, url, monkeypatch)
    shop.run()
    shop.broker.advance(timedelta(days=6))
    assert (shop.drain(url), shop.run()) == (2, ["holder", "plain"])
    assert (list(stream), stream.state) == ([], taskq.TaskState.COMPLETED)
    assert (joiner.result(), joiner.id, joiner.joined) == ("holder", holder.id, True)
    assert joiner in known


@pytest.mark.parametrize("to", ["handle", "id", "key", "joined handle", "joined id"])
def test_signals_follow_their_workflow_in_order(shop, db, url, to):
    spec = shop.order.options(unique="k").spec(3)
    if "joined" in to:
        shop.app.client.submit_spec(spec)
    handle = outbox.add(db, spec)
    target = {"handle": handle, "id": handle.id, "key": spec}[to.split()[-1]]
    for number in (1, 2, 3):
        assert outbox.add(db, shop.paid.spec(target, number, app=shop.app)) is None
    db.commit()
    assert shop.drain(url) == 4
    shop.run()
    assert handle.result(timeout=0) == [1, 2, 3]


def test_a_repeated_signal_does_not_reach_the_next_holder(shop, db, url, monkeypatch):
    order = shop.order.options(unique="k")
    first = order.submit(1)
    outbox.add(db, shop.paid.spec(order.spec(1), 7))
    db.commit()
    crash_before_delete(shop, url, monkeypatch)
    shop.run()
    second = order.submit(1)
    assert shop.drain(url) == 1
    shop.run()
    assert (first.result(timeout=0), second.status().suspended) == ([7], True)


def test_a_submit_does_not_overtake_a_signal_to_its_key(shop, db, url):
    order = shop.order.options(unique="k", on_conflict="replace")
    order.submit(1)
    outbox.add(db, shop.paid.spec(order.spec(1), 7))
    second = outbox.add(db, order.spec(1))
    db.commit()
    assert shop.drain(url) == 2
    shop.run()
    assert second.status().suspended


@small
def test_a_full_cluster_is_temporary_and_starves_nobody(shop, db, url, monkeypatch):
    batch_count = BATCH_COUNT if url.startswith("sqlite") else 10
    monkeypatch.setattr(Table, "batch", partialmethod(Table.batch, count=batch_count))
    running = shop.order.submit(1)
    shop.run()
    for number in range(2 * batch_count + 5):
        outbox.add(db, shop.ship.spec(number))
    late = outbox.add(db, shop.order.options(unique="k").spec(2))
    outbox.add(db, shop.paid.spec(late.id, 1, app=shop.app))
    outbox.add(db, shop.paid.spec(late, 1))
    outbox.add(db, shop.paid.spec(running, 5))
    db.commit()
    assert (shop.drain(url), set(states(url))) == (3, {WAITING})
    shop.run()
    assert running.result(timeout=0) == [5]
    query(url, f"DELETE FROM taskq_outbox WHERE id BETWEEN 6 AND {2 * batch_count + 5}")
    while shop.drain(url):
        shop.run()
    assert (shop.ran, late.result(timeout=0), states(url)) == ([0, 1, 2, 3, 4], [1, 1], [])


@small
def test_a_row_waits_for_an_earlier_one_of_its_key(shop, db, url):
    debounced = shop.ship.options(unique="k", debounce=5)
    shop.ship.submit("a"), shop.ship.submit("b")
    outbox.add(db, debounced.spec("stale"))
    db.commit()
    shop.drain(url)
    shop.run()
    outbox.add(db, debounced.spec("fresh"))
    db.commit()
    # As a running relay does between two retries, it takes only the new rows.
    table = outbox.adding._join(db).table
    outbox.rounds.run_round(table, shop.app.client.core.channel, outbox.table.RowState.NEW)
    db.commit()
    assert (states(url), shop.drain(url)) == ([WAITING, WAITING], 2)
    shop.broker.advance(5)
    assert shop.run() == ["a", "b", "fresh"]


def test_a_lane_at_its_cap_delays_no_other_lane(shop, db, url, monkeypatch):
    monkeypatch.setattr("taskq.outbox.relay._RETRY_SECS", 3_600)  # only one sweep
    monkeypatch.setattr(Table.batch, "__defaults__", (0, 2, *Table.batch.__defaults__[2:]))
    client, ship = shop.app.client, shop.ship.options
    client.create_queue("default", lane_max_waiting=1)
    blocking = [ship(lane=lane).submit(0) for lane in ("a", "bü", "c")]
    for lane in ["a"] * 8 + ["bü"] * 8:
        outbox.add(db, ship(lane=lane).spec(lane))
    outbox.add(db, ship(lane="a", unique="key").spec("first of its key"))
    outbox.add(db, ship(lane="d", unique="key").spec("second of its key"))
    last = outbox.add(db, ship(lane="c").spec("c"))
    db.commit()
    assert shop.drain(url) == 0
    blocking[2].cancel()
    with outbox.Relay(url, shop.app):
        until(lambda: len(states(url)) < 19)
    assert (last.status().state, states(url)) == (taskq.TaskState.READY, [WAITING] * 18)


def test_refused_rows_block_nothing_and_can_be_dealt_with(shop, db, url, capsys, caplog):
    outbox.add(db, shop.ship.options(limits=["later"]).spec("limited"))
    outbox.add(db, shop.ship.spec("x" * 2**22))
    outbox.add(db, shop.paid.spec("no such key", 1, app=shop.app))
    for _ in range(2):
        outbox.add(db, shop.ship.spec("overwritten"))
    outbox.add(db, shop.ship.spec("good"))
    mark = "?" if url.startswith("sqlite") else "%s"
    for row_id, body in ((4, b"\x80\x04junk"), (5, msgpack.packb([3, "submit"]))):
        db.execute(f"UPDATE taskq_outbox SET body = {mark} WHERE id = {row_id}", [body])
    db.commit()
    relay = outbox.Relay(url, shop.app)
    assert (relay.drain(), shop.run(), states(url)) == (1, ["good"], [REFUSED] * 4 + [WAITING])
    assert "Outbox row 1 (task ship " in caplog.text
    assert "has stuck rows: 4 refused, 1 waiting, 0 new" in caplog.text
    with metrics.served([relay], "127.0.0.1", 0) as port:
        page = urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics").read().decode()
    assert f'taskq_outbox_rows{{database="{relay.name}",state="refused"}} 4\n' in page

    def command(*words):
        code = run(["outbox", *words, "--database", url, "--json"])
        return code, json.loads(capsys.readouterr().out)

    reasons = ["no limit later", "payload_size_max", "unique key", "damaged", "upgrade taskq"]
    rows = command("list")[1]["rows"]
    assert all(reason in row["error"] for reason, row in zip(reasons, rows, strict=True))
    shop.app.limits.put("later", concurrency=1)
    assert command("retry", "1") == (0, {"retried": 1})
    assert (command("drop", "1")[0], command("drop", "--all")[0], command("drop")[0]) == (1, 1, 2)
    assert command("drop", "--all", "--yes") == (0, {"dropped": 3})
    assert command("drop", "5") == (0, {"dropped": 1})
    assert (relay.drain(), shop.run(), states(url)) == (1, ["good", "limited"], [])


def test_a_relay_needs_no_keys_and_the_table_has_no_clear_text(shop, db, url):
    secret = Shop(shop.broker, codec=Encrypted([Encrypted.create_key()]))
    with secret.app:
        outbox.add(db, secret.ship.spec("a secret"))
        orders = [outbox.add(db, secret.order.options(unique=key).spec(1)) for key in (None, "k")]
        for order in orders:
            outbox.add(db, secret.paid.spec(order, 987654321))
        db.commit()
        bodies = b"".join(body for (body,) in query(url, "SELECT body FROM taskq_outbox"))
        assert b"a secret" not in bodies
        assert b"987654321" not in bodies
        assert (outbox.Relay(url, shop.broker.url).drain(), secret.run()) == (5, ["a secret"])
        assert [order.result() for order in orders] == [[987654321]] * 2


def test_in_workflows_and_runs(shop, url):
    def add(spec):
        with closing(connect(url)) as own:
            outbox.add(own, spec)
            return outbox.flush(own, app=shop.app), own.commit()

    @shop.app.workflow(max_retries=0)
    def flow(in_step):
        spec = shop.ship.spec("from a step")
        return taskq.step("add", lambda: add(spec)[0]) if in_step else add(spec)

    @shop.app.task(unique=lambda count: "again")
    def again(count):
        shop.ran.append(count)
        if count:
            add(again.spec(count - 1))

    good, bad = flow.submit(True), flow.submit(False)
    assert (shop.run(), good.result()) == (["from a step"], 1)
    with pytest.raises(taskq.TaskFailed, match=r"outbox\.add\(\) would submit again"):
        bad.result()
    again.submit(1)
    assert shop.run()[1:] == [1, 0], "a run does not join itself"


def test_a_running_relay_outlasts_a_missing_table(shop, empty_url, caplog):
    caplog.set_level(logging.INFO, "taskq.outbox")
    with closing(connect(empty_url)) as db, outbox.Relay(empty_url, shop.app) as relay:
        until(lambda: "taskq outbox schema" in caplog.text, "the warning")
        assert f'taskq_outbox_up{{database="{relay.name}"}} 0' in metrics.page([relay])
        outbox.create_table(db)
        for number in range(3):
            outbox.add(db, shop.ship.spec(number))
            db.commit()
            until(lambda: relay.sent_count > number, "the row")  # noqa: B023
    assert shop.run() == [0, 1, 2]


def test_rows_stay_new_while_the_cluster_is_away(shop, db, url, monkeypatch):
    monkeypatch.setattr(outbox.delivery, "REQUEST_SECS", 0.05)
    outbox.add(db, shop.ship.spec(1))
    db.commit()
    with pytest.raises(taskq.ConnectionFailed):
        outbox.Relay(url, f"taskq://127.0.0.1:{free_port()}").drain()
    assert (states(url), shop.drain(url)) == ([NEW], 1)


def test_bad_arguments(shop, tmp_path):
    with (
        closing(connect(f"sqlite:///{tmp_path}/a.db")) as db,
        pytest.raises(TypeError, match=r"must be task\.spec"),
    ):
        outbox.add(db, shop.ship)
    with pytest.raises(TypeError, match="connection: must be a connection of Django"):
        outbox.add("default", shop.ship.spec(1))
    with pytest.raises(ValueError, match=r"begins with 'mysql'$"):
        outbox.Relay("mysql://root:secret@db/shop")
    with pytest.raises(ValueError, match="max_age: must be more than 0"):
        outbox.Relay("sqlite:///shop.db", max_age=0)


@pytest.mark.parametrize(
    ("given", "place"),
    [
        ("postgresql+asyncpg://a:secret@db/x?password=b", "db/x"),
        ("postgres://db/x?user=a@corp&password=b@secret", "db/x"),
        ("postgresql://a:se%40c?r:et@one:5432,[::1]:5433/x", "one:5432,[::1]:5433/x"),
        ("postgresql://%2Fvar%2Frun/x", "%2Fvar%2Frun/x"),
        ("postgresql:///x?host=/var/run", "/x"),
        ("postgresql://", ""),
    ],
)
def test_the_name_of_a_relay_has_no_credentials(given, place):
    assert outbox.Relay(given).name == f"postgresql://{place}"


@pytest.mark.parametrize("password", ["a%secret", "a@secret", "a/secret", "1/secret", "a/b?secret"])
def test_a_password_that_the_driver_would_quote_is_refused(password):
    with pytest.raises(ValueError, match="write %40 for @") as raised:
        outbox.Relay(f"postgresql://shop:{password}@db/x")
    assert "secret" not in str(raised.value)


def test_the_variable_takes_several_urls_with_spaces(shop, tmp_path, monkeypatch):
    urls = [f"sqlite:///{tmp_path}/{name}" for name in ("my shop.db", "other.db")]
    for one in urls:
        with closing(connect(one)) as db, db:
            outbox.create_table(db)
            outbox.add(db, shop.ship.spec(one))
    monkeypatch.setenv("TASKQ_OUTBOX", " ".join(urls))
    assert (run(["outbox", "relay", "--once", "--url", shop.broker.url]), shop.run()) == (0, urls)


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["SQL_ASCII", "LATIN1"])
def test_a_database_that_is_not_in_utf_8(shop, postgres, encoding):
    url = postgres.new_database(encoding)
    spec = shop.order.options(unique="заказ").spec(1)
    with connect(url) as db:
        outbox.create_table(db)
        order = outbox.add(db, spec)
        outbox.add(db, shop.paid.spec(spec, 7))
        outbox.add(db, shop.ship.spec("refused"))
        table = outbox.adding._join(db).table
        table.mark([3], outbox.table.RowState.REFUSED, "нет €")
        (refused,) = table.batch(outbox.table.RowState.REFUSED)
    assert refused.error == r"\u043d\u0435\u0442 \u20ac"
    assert (shop.drain(url), shop.run(), order.result(timeout=0)) == (2, [], [7])
