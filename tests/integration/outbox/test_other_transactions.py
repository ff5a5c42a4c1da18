"""The outbox beside the application's other transactions: it neither disturbs nor misses them."""

import asyncio
import time
from contextlib import closing

import pytest

from taskq import outbox
from taskq.cli.main import run
from taskq.outbox import floor
from tests.integration.outbox.conftest import connect, query, states
from tests.integration.outbox.test_connections import async_engine_of
from tests.integration.outbox.test_libraries import engine_of, only_sqlite, settled
from tests.waiting import until

on_postgresql = pytest.mark.parametrize(
    "empty_url", [pytest.param("postgresql", marks=pytest.mark.slow)], indirect=True
)


@on_postgresql
def test_only_wake_notifies(shop, db, url):
    with connect(url) as listening:
        listening.autocommit = True
        listening.execute("LISTEN taskq_outbox")
        for options in ({}, {"wake": True}):
            outbox.add(db, shop.ship.spec(1), **options)
            db.commit()
        query(url, "NOTIFY taskq_outbox, 'end'")
        assert [one.payload for one in listening.notifies(stop_after=2)] == ["", "end"]


@on_postgresql
def test_nothing_is_read_in_a_serializable_transaction(shop, db, url):
    import sqlalchemy as sa
    from sqlalchemy.ext.asyncio import AsyncSession
    from sqlalchemy.orm import Session

    async def with_asyncpg():
        engine = async_engine_of(url, isolation_level="SERIALIZABLE")
        async with AsyncSession(engine) as session, session.begin():
            await outbox.add(session, shop.ship.spec(1))
        await engine.dispose()

    # PostgreSQL keeps the read locks of all transactions that overlap with this one.
    db.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; SELECT 1")
    strict = f"{url}?options=-cdefault_transaction_isolation%3Dserializable"
    for driver in ("psycopg", "psycopg2"):
        for where, level in ((url, "SERIALIZABLE"), (strict, None), (strict, "AUTOCOMMIT")):
            engine = sa.create_engine(where.replace(":", f"+{driver}:", 1), isolation_level=level)
            with Session(engine) as session, session.begin():
                outbox.add(session, shop.ship.spec(1))
            engine.dispose()
    asyncio.run(with_asyncpg())
    assert settled(shop) == [1] * 7
    with outbox.Relay(strict, shop.app) as relay:
        until(lambda: relay.sent_count == 7, "the rows")
    assert run(["outbox", "list", "--database", strict]) == 0
    assert query(url, "SELECT 1 FROM pg_locks WHERE mode = 'SIReadLock'") == []


@on_postgresql
def test_a_session_with_two_phases(shop, url):
    from sqlalchemy.orm import Session

    with Session(engine_of(url), twophase=True) as session:
        for end in (session.rollback, session.commit):
            outbox.add(session, shop.ship.spec(end.__name__))
            session.prepare()
            assert settled(shop) == []
            end()
    assert settled(shop) == ["commit"]


@on_postgresql
def test_a_commit_succeeds_if_its_rows_cannot_be_read_back(shop, url, caplog):
    import sqlalchemy as sa
    from sqlalchemy.orm import Session

    with Session(engine_of(f"{url}?options=-csearch_path%3Dnowhere")) as session:
        for number in range(2):
            session.execute(sa.text("SET LOCAL search_path = public"))
            outbox.add(session, shop.ship.spec(number))
            session.commit()
    assert (caplog.text.count("left to the relay"), shop.drain(url)) == (1, 2)


@only_sqlite
def test_a_relay_lets_a_reader_of_sqlite_go_on_to_write(shop, db, url):
    def write_before_the_second_attempt(sql):
        attempts.extend([sql] if sql.startswith("BEGIN") else [])
        if len(attempts) == 2 and reader.in_transaction:
            outbox.add(reader, shop.ship.spec(2))
            reader.commit()

    outbox.add(db, shop.ship.spec(1))
    db.commit()
    attempts, reader, own = [], db, connect(url)
    reader.execute("BEGIN").execute("SELECT * FROM taskq_outbox").fetchall()
    own.set_trace_callback(write_before_the_second_attempt)
    assert (shop.drain(lambda: own), shop.run()) == (2, [1, 2])


class Watched:
    """A running relay, and what its reads cost."""

    def __init__(self, shop, url, relay_url):
        self.shop, self.url = shop, url
        self.relay = outbox.Relay(relay_url, shop.app, poll=0.005)
        self.move_count = 0
        self.is_frozen = False
        self.costs = []

    def send(self, count):
        """Has rows sent, and lets the floor follow."""
        goal = self.relay.sent_count + count
        with connect(self.url) as db, db.pipeline():
            for _ in range(count):
                outbox.add(db, self.shop.ship.spec("filler"))
        self.wait_for(goal)
        moves = self.move_count
        until(lambda: self.move_count > moves + 2, "the floor")

    def wait_for(self, count):
        until(lambda: self.relay.sent_count == count, f"{count} rows")


def entries_read(table):
    sql = (
        "SELECT sum(pg_stat_get_xact_tuples_returned(indexrelid)) FROM pg_index"
        " WHERE indrelid = CAST('taskq_outbox' AS regclass)"
    )
    return table.run(sql)[0][0]


@pytest.fixture(params=["owner", "a role of its own"])
def watched(request, shop, url, monkeypatch):
    """While a dump is open. Only the first move reads from the lowest id."""

    def move(self, move=floor.Floor.move):
        if not made.is_frozen:
            move(self)
        with self.database.reading() as table:
            before = entries_read(table)
            table.census()
            made.costs.append(entries_read(table) - before)
        made.move_count += 1

    query(url, "DROP ROLE IF EXISTS relay; CREATE ROLE relay LOGIN")
    query(url, "GRANT USAGE ON SCHEMA public TO relay; GRANT ALL ON taskq_outbox TO relay")
    query(url, "GRANT USAGE ON ALL SEQUENCES IN SCHEMA public TO relay")
    made = Watched(shop, url, url if request.param == "owner" else url.replace("taskq@", "relay@"))
    for name, value in {"_MOVE_SECS": 0, "_MOVE_SHARE": 1e9, "_SWEEP_SECS": 3_600}.items():
        monkeypatch.setattr(floor, name, value)
    monkeypatch.setattr(floor.Floor, "move", move)
    with closing(connect(url)) as dump, made.relay:
        dump.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        yield made


@on_postgresql
@pytest.mark.parametrize("kind", ["plain", "savepoint", "prepared"])
def test_a_late_commit_is_found_at_once_and_costs_nothing_meanwhile(shop, db, url, watched, kind):
    watched.send(200)
    if kind == "savepoint":
        db.execute("SAVEPOINT part")
    order = outbox.add(db, shop.order.spec(1))
    if kind == "prepared":
        db.execute("PREPARE TRANSACTION 'late'")
        db.autocommit = True
    watched.send(50)
    cost, watched.is_frozen = watched.costs[-1], True
    watched.send(1)
    db.execute("COMMIT PREPARED 'late'" if kind == "prepared" else "COMMIT")
    outbox.add(db, shop.paid.spec(order, 7))
    db.commit()
    watched.wait_for(253)
    assert (cost, states(url)) == (0, [])


@on_postgresql
def test_a_retried_row_is_found_and_not_overtaken(shop, db, url, watched):
    orders = [outbox.add(db, shop.order.options(limits=["later"]).spec(1)) for _ in range(2)]
    db.commit()
    watched.send(200)
    assert watched.costs[-1] < 10
    shop.app.limits.put("later", concurrency=1)
    run(["outbox", "retry", "1", "--database", url])
    watched.wait_for(201)
    watched.send(1)
    watched.is_frozen = True
    watched.send(1)
    run(["outbox", "retry", "2", "--database", url])
    outbox.add(db, shop.paid.spec(orders[1], 7))
    db.commit()
    watched.wait_for(205)


@on_postgresql
def test_ids_that_start_again_or_are_cached(shop, db, url, watched):
    watched.send(200)
    query(url, "TRUNCATE taskq_outbox RESTART IDENTITY")
    watched.send(200)
    query(url, "ALTER TABLE taskq_outbox ALTER id SET CACHE 50")
    for count in (401, 403):
        outbox.add(db, shop.ship.spec(1))
        db.commit()
        watched.wait_for(count)
        watched.send(1)


@on_postgresql
def test_a_reset_of_a_sequence_that_the_relay_may_not_read(url, watched):
    query(url, "REVOKE ALL ON ALL SEQUENCES IN SCHEMA public FROM relay")
    watched.send(250)
    query(url, "SELECT setval('taskq_outbox_id_seq', 1)")
    watched.send(1)


@on_postgresql
def test_another_server_is_read_from_its_lowest_id(shop, db, url, watched, monkeypatch):
    watched.send(250)
    # As after a failover behind a pooler, which keeps the relay's connection.
    monkeypatch.setattr(floor, "_HORIZON", floor._HORIZON.replace(floor._STARTED, "1"))
    outbox.add(db, shop.ship.spec(1))
    db.execute("UPDATE taskq_outbox SET id = 5")
    db.commit()
    watched.wait_for(251)


@on_postgresql
@pytest.mark.parametrize("has_dump", [False, True])
def test_a_row_with_an_explicit_id_is_found(shop, db, url, monkeypatch, has_dump):
    monkeypatch.setattr(floor, "_SWEEP_SECS", 0.1 if has_dump else 3_600)
    monkeypatch.setattr(floor, "_SWEEP_SHARE", 1)
    query(url, "SELECT setval('taskq_outbox_id_seq', 1000)")
    with closing(connect(url)) as dump, outbox.Relay(url, shop.app) as relay:
        if has_dump:
            dump.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        until(lambda: relay.census, "the start")
        outbox.add(db, shop.ship.spec(1))
        db.execute("UPDATE taskq_outbox SET id = 5")
        db.commit()
        until(lambda: relay.sent_count, "the row")


@on_postgresql
def test_a_frequent_key_is_left_to_the_relay(shop, url, monkeypatch):
    from sqlalchemy.orm import Session

    monkeypatch.setattr(outbox.after_commit, "_REPEAT_COUNT_MAX", 1)
    for number in range(2):
        with Session(engine_of(url)) as session, session.begin():
            outbox.add(session, shop.ship.options(unique="frequent").spec(number))
        assert (settled(shop), shop.drain(url)) == ([0], 1)
    assert shop.run() == [0, 1]


async def test_many_handles_ask_in_turns_and_all_hear_of_their_tasks(shop, db, url, monkeypatch):
    async def is_there(self, channel, ask=outbox.handle.InOutbox._is_in_cluster):
        asked.append(time.monotonic())
        return await ask(self, channel)

    asked, handles = [], [outbox.add(db, shop.ship.spec(number)) for number in range(20)]
    db.commit()
    monkeypatch.setattr(outbox.handle.InOutbox, "_is_in_cluster", is_there)
    monkeypatch.setattr(outbox.handle, "_turns", lambda _, one=asyncio.Semaphore(1): one)  # noqa: B008
    monkeypatch.setattr(outbox.handle, "_PAUSE_SECS_MIN", 0.05)
    monkeypatch.setattr(outbox.handle, "_PAUSE_SECS_MAX", 0.05)
    waits = asyncio.gather(*handles)
    await asyncio.to_thread(until, lambda: len(asked) >= 30, what="questions")
    assert asked[29] - asked[0] > 0.4  # each asks once, and the ten others come one by one
    await asyncio.to_thread(lambda: (shop.drain(url), shop.run()))
    assert len(await waits) == 20
