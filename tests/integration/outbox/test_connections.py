"""Connections as applications have them: wrapped, configured, inside listeners, not awaited."""

import asyncio
import inspect
import sqlite3
from contextlib import closing
from types import SimpleNamespace

import pytest

from taskq import outbox
from tests.integration.outbox.conftest import connect, states
from tests.integration.outbox.test_libraries import engine_of, only_postgresql, only_sqlite, settled

not_awaited = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


class Forwarding:
    def __init__(self, wrapped):
        self._wrapped = wrapped

    def __getattr__(self, name):
        return getattr(self._wrapped, name)


def traced(connection):
    import wrapt

    return wrapt.ObjectProxy(connection)


def pooled(connection):
    """Has only methods of its own."""
    return SimpleNamespace(cursor=lambda: Forwarding(connection.cursor()), close=lambda: None)


def async_engine_of(url, **options):
    from sqlalchemy.ext.asyncio import create_async_engine

    driver = "aiosqlite" if url.startswith("sqlite") else "asyncpg"
    return create_async_engine(url.replace(":", f"+{driver}:", 1), **options)


@pytest.mark.parametrize("wrap", [traced, Forwarding, pooled])
def test_a_wrapped_connection(shop, db, url, wrap):
    outbox.add(wrap(db), shop.ship.spec("rolled back"))
    db.rollback()
    outbox.add(wrap(db), shop.ship.spec(1))
    outbox.add(wrap(db).cursor(), shop.ship.spec(2))
    db.commit()
    assert (shop.drain(lambda: wrap(connect(url))), shop.run()) == (2, [1, 2])


def test_wrapped_sessions_and_raw_connections(shop, url, caplog):
    from sqlalchemy.orm import Session

    engine = engine_of(url)
    with Session(engine) as session, session.begin():
        outbox.add(traced(session), shop.ship.spec(1))
        outbox.add(Forwarding(session), shop.ship.spec(2))
        outbox.add(session.connection().connection, shop.ship.spec(3))
    assert settled(shop) == [1, 2]
    assert (shop.drain(engine.raw_connection), shop.run(), caplog.text) == (3, [1, 2, 3], "")


def use(shop, connection):
    outbox.create_table(connection)
    for wake in (False, True):
        outbox.add(connection, shop.ship.spec(1), wake=wake)
    assert outbox.flush(connection, app=shop.app) == 2


@only_sqlite
def test_row_factories_of_sqlite(shop, db):
    db.text_factory = bytes
    for db.row_factory in (sqlite3.Row, lambda _, row: row[0], lambda *_: object()):
        use(shop, db)


@only_postgresql
@pytest.mark.slow
def test_factories_and_pipelines_of_postgresql(shop, url):
    import psycopg
    import psycopg2
    from psycopg import rows
    from psycopg2 import extras
    from sqlalchemy.orm import Session

    factories = [rows.dict_row, rows.namedtuple_row, rows.scalar_row, rows.class_row(Forwarding)]
    for options in [
        *({"row_factory": one} for one in factories),
        *({"cursor_factory": one} for one in (psycopg.RawCursor, psycopg.ClientCursor)),
    ]:
        with psycopg.connect(url, **options) as db:
            use(shop, db)
            with db.pipeline():
                use(shop, db)
    for factory in (extras.DictConnection, extras.RealDictConnection, extras.NamedTupleConnection):
        with closing(psycopg2.connect(url, connection_factory=factory)) as db:
            use(shop, db)
    with Session(engine_of(url)) as session, session.begin():
        driver = session.connection().connection.driver_connection
        with driver.pipeline():
            outbox.add(session, shop.ship.spec(1))
    assert states(url) == [0]


async def test_async_drivers(shop, url):
    import aiosqlite
    import asyncpg
    import psycopg

    async def add(db):
        for given in (db, traced(db), Forwarding(db)):
            await outbox.add(given, shop.ship.spec(1), wake=given is db)

    if url.startswith("sqlite"):
        async with aiosqlite.connect(url.removeprefix("sqlite:///")) as db:
            for end in (db.commit, db.rollback, db.commit):
                await add(db)
                await end()
    else:
        async with asyncpg.create_pool(url, min_size=1) as pool:
            async with pool.acquire() as db, db.transaction():
                await add(db)
            with pytest.raises(TypeError, match="not Pool"):
                await add(pool)
        db = await psycopg.AsyncConnection.connect(url, cursor_factory=psycopg.AsyncRawCursor)
        async with db, db.pipeline():
            await add(db)
    assert await asyncio.to_thread(shop.drain, url) == 6


@pytest.mark.parametrize(
    ("owner", "name"),
    [
        *(("session", f"before_{one}") for one in ("attach", "flush", "commit")),
        *(("session", f"after_{one}") for one in ("begin", "flush", "flush_postexec")),
        *(("maker", "before_commit"), ("model", "before_insert"), ("model", "after_insert")),
        ("engine", "commit"),
    ],
)
def test_in_a_listener(shop, url, owner, name):
    import sqlalchemy as sa
    from sqlalchemy import orm

    class Order(orm.declarative_base()):
        __tablename__ = "orders"
        id = sa.Column(sa.Integer, primary_key=True)

    def listener(*given):
        connections.extend(one for one in given if isinstance(one, sa.Connection))
        outbox.add((connections or given)[0], shop.ship.spec(name))

    engine, connections = engine_of(url), []
    Order.metadata.create_all(engine)
    maker = orm.sessionmaker(engine)
    with maker() as session:
        owners = {"session": session, "maker": maker, "model": Order, "engine": engine}
        sa.event.listen(owners[owner], name, listener)
        session.add(Order())
        session.commit()
    assert settled(shop) == ([] if connections else [name])
    assert (shop.drain(url), shop.run()) == (1, [name])


@not_awaited
@pytest.mark.parametrize("add", [outbox.add, outbox.add_async])
async def test_a_forgotten_await_is_named_and_fails_no_commit(shop, url, add, caplog):
    from sqlalchemy.ext.asyncio import AsyncSession

    engine = async_engine_of(url)
    for opening in (AsyncSession(engine), engine.connect()):
        async with opening as db:
            add(db, shop.ship.spec(1))
            await db.rollback()
            await add(db, shop.ship.spec(2))
            await db.commit()
    await engine.dispose()
    assert states(url) == [0, 0]
    assert caplog.text.count(f"outbox.add() at {__file__}:") == 2


@not_awaited
@only_sqlite
async def test_each_forgotten_await_is_logged(shop, url, caplog):
    import aiosqlite

    async with aiosqlite.connect(url.removeprefix("sqlite:///")) as db:
        for number in range(2):
            outbox.add(db, shop.ship.spec(number))
    assert [one.levelname for one in caplog.records] == ["ERROR"] * 2


@only_sqlite
async def test_a_forgotten_call_that_is_kept_is_logged(shop, url, caplog, monkeypatch):
    import aiosqlite

    monkeypatch.setattr("taskq.outbox.awaiting._REPORT_AFTER_SECS", 0)
    async with aiosqlite.connect(url.removeprefix("sqlite:///")) as db:
        kept = outbox.add(db, shop.ship.spec(1))
    assert "was not awaited" in caplog.text
    kept.close()


@only_sqlite
async def test_a_call_that_is_cancelled_or_gathered_is_not_forgotten(shop, url, caplog):
    from sqlalchemy.ext.asyncio import AsyncSession

    engine = async_engine_of(url)
    async with AsyncSession(engine) as session:
        outbox.add(session, shop.ship.spec("closed")).close()
        asyncio.create_task(outbox.add(session, shop.ship.spec("cancelled"))).cancel()
        await asyncio.gather(outbox.add(session, shop.ship.spec(1)))
        call = outbox.add(session, shop.ship.spec(2))
        assert inspect.iscoroutine(call)
        assert inspect.iscoroutinefunction(outbox.add_async)
        await asyncio.create_task(call)
        await session.commit()
    await engine.dispose()
    assert (states(url), [one.levelname for one in caplog.records]) == ([0, 0], [])


@only_sqlite
async def test_a_call_that_is_awaited_after_the_commit_is_logged(shop, url, caplog):
    from sqlalchemy import text
    from sqlalchemy.ext.asyncio import AsyncSession

    engine = async_engine_of(url)
    async with AsyncSession(engine) as session:
        async with session.begin():
            handle = outbox.add(session, shop.ship.spec(1))
        await handle
        handle = outbox.add(session, shop.ship.spec(2))
        await session.commit()
        await session.execute(text("SELECT 1"))
        await asyncio.gather(handle)
    await engine.dispose()
    assert (states(url), caplog.text.count("was not awaited at once")) == ([0], 2)
