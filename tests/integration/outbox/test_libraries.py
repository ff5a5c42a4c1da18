"""The connections of each library, their commits, and the table that each one makes."""

import asyncio
import logging
import os
import subprocess
import sys
from contextlib import closing
from hashlib import sha256
from pathlib import Path

import pytest

import taskq
from chaos.ports import free_port
from taskq import outbox
from taskq.outbox import after_commit, database, relay
from taskq.outbox.table import RowState
from tests.integration.django_backend.test_project import PYTHON
from tests.integration.outbox.conftest import connect, need, query, states
from tests.integration.outbox.test_old_rows import make_older
from tests.nodes import serving_node
from tests.waiting import until

only_postgresql = pytest.mark.parametrize("empty_url", ["postgresql"], indirect=True)
only_sqlite = pytest.mark.parametrize("empty_url", ["sqlite"], indirect=True)


def engine_of(url):
    import sqlalchemy as sa

    return sa.create_engine(
        url.replace("postgresql:", "postgresql+psycopg:"), poolclass=sa.NullPool
    )


def settled(shop):
    """The runs after all that commits have begun to send."""
    after_commit._finish()
    return shop.run()


def test_a_session_sends_what_it_has_committed_without_a_relay(shop, url):
    from sqlalchemy.orm import scoped_session, sessionmaker

    session = scoped_session(sessionmaker(engine_of(url)))
    outbox.add(session, shop.ship.spec("outer"))
    with session.begin_nested():
        outbox.add(session, shop.ship.spec("released, then rolled back"))
    assert settled(shop) == []
    session.rollback()
    outbox.add(session, shop.ship.spec("kept"))
    inner = session.begin_nested()
    outbox.add(session, shop.ship.spec("undone"))
    inner.rollback()
    session.commit()
    session.remove()
    assert settled(shop) == ["kept"]
    assert (shop.drain(url), shop.run()) == (1, ["kept"])


def test_a_commit_does_not_overtake_earlier_rows_of_its_key(shop, db, url):
    from sqlalchemy.orm import Session

    debounced = shop.ship.options(unique="k", debounce=5)
    outbox.add(db, debounced.spec("stale"))
    db.commit()
    with Session(engine_of(url)) as session, session.begin():
        outbox.add(session, debounced.spec("fresh"))
    settled(shop)
    shop.drain(url)
    shop.broker.advance(5)
    assert shop.run() == ["fresh"]


def test_a_session_inside_an_outer_transaction_sends_nothing(shop, url):
    from sqlalchemy.orm import Session

    engine = engine_of(url)
    with engine.connect() as connection, connection.begin() as outer:
        with Session(connection) as session, session.begin():
            outbox.add(session, shop.ship.spec("inner"))
        outer.rollback()
    with engine.begin() as connection:
        outbox.add(connection, shop.ship.spec("core"))
    assert settled(shop) == []
    assert (shop.drain(url), shop.run()) == (1, ["core"])
    with pytest.raises(TypeError, match="must be a session or a connection, not Engine"):
        outbox.add(engine, shop.ship.spec(1))


def test_a_commit_neither_waits_nor_fails_without_a_cluster(url):
    from sqlalchemy.orm import Session

    with taskq.App(f"taskq://127.0.0.1:{free_port()}") as app:
        with Session(engine_of(url)) as session, session.begin():
            outbox.add(session, app.by_name("ship").spec(1))
        until(lambda: after_commit._sending, "a send that outlasts the commit")
    assert states(url) == [0]


async def test_async_sessions_and_connections(shop, url):
    from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

    scheme, _, rest = url.partition(":")
    engine = create_async_engine(
        f"{scheme}+{'aiosqlite' if scheme == 'sqlite' else 'asyncpg'}:{rest}"
    )
    async with AsyncSession(engine) as session:
        await outbox.add(session, shop.ship.spec("rolled back"))
        await session.rollback()
        handle = await outbox.add_async(session, shop.ship.spec("session"))
        await session.commit()
    assert await asyncio.to_thread(settled, shop) == ["session"]
    assert await handle == "session"
    async with engine.begin() as connection:
        await outbox.add(connection, shop.ship.spec("connection"))
    await engine.dispose()
    assert await asyncio.to_thread(shop.drain, url) == 2
    assert await asyncio.to_thread(shop.run) == ["session", "connection"]


def test_alembic_creates_the_table_of_the_plain_sql(shop, url):
    import sqlalchemy as sa
    from alembic.autogenerate import compare_metadata
    from alembic.migration import MigrationContext

    from taskq.contrib.sqlalchemy import outbox_table

    metadata = sa.MetaData()
    outbox_table(metadata)
    with engine_of(url).begin() as connection:
        assert compare_metadata(MigrationContext.configure(connection), metadata) == []
        metadata.drop_all(connection)
        metadata.create_all(connection)
        for number in range(2):
            outbox.add(connection, shop.ship.spec(number))
            assert outbox.flush(connection, app=shop.app) == 1
        outbox.add(connection, shop.ship.spec(2))
    assert query(url, "SELECT id FROM taskq_outbox") == [(3,)], "no id is used again"


@only_postgresql
@pytest.mark.slow
def test_drivers_and_commits_out_of_order(shop, url, monkeypatch):
    import psycopg
    import psycopg2.extras

    monkeypatch.setattr(relay, "_IDLE_SECS", 3_600)  # only a notification wakes it
    monkeypatch.setattr(relay, "_POLL_SECS_MIN", 3_600)

    async def add_async():
        async with await psycopg.AsyncConnection.connect(url) as connection:
            await outbox.add(connection, shop.ship.spec("async"), wake=True)

    for driver in (psycopg, psycopg2):
        with (
            outbox.Relay(lambda: driver.connect(url), shop.app, poll=3_600) as running,  # noqa: B023
            closing(psycopg2.connect(url, cursor_factory=psycopg2.extras.RealDictCursor)) as slow,
            psycopg.connect(url, autocommit=True, row_factory=psycopg.rows.dict_row) as quick,
        ):
            until(lambda: running.census, "the start")
            outbox.add(slow, shop.ship.spec("first id"), wake=True)
            outbox.add(quick, shop.ship.spec("second id"), wake=True)
            until(lambda: running.sent_count == 1, "the second")
            slow.commit()
            until(lambda: running.sent_count == 2, "the first")
            asyncio.run(add_async())
            until(lambda: running.sent_count == 3, "the last")
            running.stop()
            quick.execute("NOTIFY taskq_outbox")
    assert shop.run() == ["second id", "first id", "async"] * 2


@only_postgresql
@pytest.mark.slow
def test_behind_pgbouncer_the_relay_polls(shop, url, postgres, caplog):
    need("pgbouncer")
    caplog.set_level(logging.INFO, "taskq.outbox")
    pooled = postgres.pooled(url)
    with outbox.Relay(pooled, shop.app) as running, closing(connect(pooled)) as db:
        db.prepare_threshold = None
        for number in range(8):
            outbox.add(db, shop.ship.spec(number))
            db.commit()
            until(lambda: running.sent_count > number, "the row")  # noqa: B023
    assert "behind a connection pooler" in caplog.text
    assert "keeps trying" not in caplog.text


@only_postgresql
@pytest.mark.slow
def test_a_relay_that_hangs_loses_its_turn(shop, db, url, monkeypatch):
    outbox.add(db, shop.ship.spec(1))
    db.commit()
    with closing(database.Database(connect(url))) as hanging:
        with monkeypatch.context() as patch:
            patch.setattr(database, "_TURN_MS", 100)
            turn = hanging.turn()
            assert turn.__enter__()
        assert shop.drain(url) == 1


@only_sqlite
@pytest.mark.slow
def test_a_node_refuses_single_rows_but_a_wrong_key_none(db, url, tmp_path):
    keys = [
        f"{{name: {role}, role: {role}, queues: 'shop*',"
        f" hash: 'sha256:{sha256(role.encode()).hexdigest()}'}}"
        for role in ("viewer", "worker")
    ]
    settings = {"auth.enabled": "true", "auth.api_keys": f"[{', '.join(keys)}]"}
    with serving_node(tmp_path, settings) as node, taskq.App(node.url, queue="shop") as app:
        # Webhooks are off, and a node refuses the whole request that asks for one.
        for options in [{}, {"notify": "http://127.0.0.1/hook"}, {}, {"queue": "other"}, {}]:
            outbox.add(db, app.by_name("ship").options(**options).spec())
        db.commit()
        for key in ("unknown", "viewer"):
            with pytest.raises(taskq.PermissionDenied):
                outbox.Relay(url, node.url.replace("//", f"//{key}@")).drain()
        assert states(url) == [0] * 5
        assert outbox.Relay(url, node.url.replace("//", "//worker@")).drain() == 3
        assert states(url) == [2, 2]

        # A worker's key cannot ask whether an old row is safe to send. Younger rows pass it.
        outbox.add(db, app.by_name("ship").spec("old"))
        db.commit()
        make_older(url, days=2)
        outbox.add(db, app.by_name("bill").spec("young"))
        db.commit()
        assert outbox.Relay(url, node.url.replace("//", "//worker@")).drain() == 1
        assert states(url) == [2, 2, RowState.WAITING]


TRACED_FORK = """
import os, sys
from opentelemetry import metrics, trace
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from sqlalchemy import NullPool, create_engine
from sqlalchemy.orm import Session
import taskq

trace.set_tracer_provider(TracerProvider())
metrics.set_meter_provider(MeterProvider([reader := InMemoryMetricReader()]))
app, engine = taskq.App(sys.argv[2]), create_engine(sys.argv[1], poolclass=NullPool)

def commit():
    with trace.get_tracer("shop").start_as_current_span("request") as span:
        with Session(engine) as session, session.begin():
            handle = taskq.outbox.add(session, app.by_name("ship").spec(1))
    return handle, f"{span.get_span_context().trace_id:032x}"

handle, trace_id = commit()
if not (child := os.fork()):
    commit()
    sys.exit()
os.waitpid(child, 0)
taskq.outbox.after_commit._finish()
assert app.client.stats().totals["submitted"] == 2, "a program that ends sends its rows"
assert trace_id in handle.status().headers["traceparent"]
assert taskq.outbox.Relay(sys.argv[1], app).drain() == 2
assert "taskq.outbox.rows" in reader.get_metrics_data().to_json()
"""


@only_sqlite
@pytest.mark.slow
def test_a_forked_process_and_telemetry(shop, url):
    subprocess.run([sys.executable, "-c", TRACED_FORK, url, shop.broker.url], check=True)


@pytest.mark.slow
def test_django(postgres, tmp_path):
    variables = {"SHOP_DB": postgres.new_database(), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(
        [PYTHON, "-m", "pytest", "-q", "--tb=short", "-c", os.devnull, "-pno:cacheprovider",
         "--noconftest", str(Path(__file__).with_name("django_scenarios.py"))],
        cwd=tmp_path,
        env=os.environ | variables,
        capture_output=True,
        text=True,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
