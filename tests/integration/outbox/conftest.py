"""Fixtures for databases with an outbox table, and for an app on the in-memory broker."""

import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import taskq
from taskq import outbox
from taskq.testing import Broker

SLOW_POSTGRESQL = pytest.param("postgresql", marks=pytest.mark.slow)


def need(name: str) -> None:
    """Skips the test if a program is missing, but fails it in CI."""
    from chaos.postgres import program

    if program(name) is not None:
        return
    message = f"{name} is missing: NOT tested"
    if os.environ.get("CI"):
        pytest.fail(message)
    pytest.skip(message)


@pytest.fixture(scope="session")
def postgres() -> Iterator[Any]:
    """Starts a PostgreSQL server that all tests share."""
    need("initdb")
    from chaos.postgres import Postgres

    with Postgres(fsync=False) as server:
        yield server


def connect(url: str) -> Any:
    if url.startswith("sqlite"):
        return sqlite3.connect(url.removeprefix("sqlite:///"), timeout=30)
    import psycopg

    return psycopg.connect(url)


def query(url: str, sql: str) -> list[Any]:
    """Runs and commits a statement on a new connection, and returns its rows."""
    with closing(connect(url)) as connection:
        cursor = connection.execute(sql)
        rows = cursor.fetchall() if cursor.description else []
        connection.commit()
        return rows


def states(url: str) -> list[int]:
    """Returns the state of each row in the outbox table."""
    return [state for (state,) in query(url, "SELECT state FROM taskq_outbox ORDER BY id")]


@pytest.fixture(params=["sqlite", SLOW_POSTGRESQL])
def empty_url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """Provides the URL of a database without tables.

    The PostgreSQL database is emptied, because that is faster than creating a new one.
    """
    if request.param == "sqlite":
        return f"sqlite:///{tmp_path}/shop.db"
    url = request.getfixturevalue("postgres").url()
    query(url, "DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    return url


@pytest.fixture
def url(empty_url: str) -> str:
    """Provides the URL of a database with an outbox table."""
    with closing(connect(empty_url)) as connection:
        outbox.create_table(connection)
        connection.commit()
    return empty_url


@pytest.fixture
def db(url: str) -> Iterator[Any]:
    with closing(connect(url)) as connection:
        yield connection


class Shop:
    """An app with a task and a workflow."""

    def __init__(self, broker: Broker, **options: Any) -> None:
        self.broker = broker
        self.app = app = taskq.App(broker.url, **options)
        self.paid = paid = taskq.Signal("paid", int)
        self.ran: list[Any] = []

        @app.task(name="ship")
        def ship(order):
            self.ran.append(order)
            return order

        @app.workflow(name="order")
        def order(count: int) -> list[int]:
            return [paid.wait(name=f"payment {number}") for number in range(count)]

        self.ship = ship
        self.order = order

    def run(self) -> list[Any]:
        """Runs all ready tasks, and returns the argument of every run of `ship` so far."""
        self.broker.run(self.app)
        return self.ran

    def drain(self, url: str, **options: Any) -> int:
        """Relays the rows of the outbox to the broker, and returns their number."""
        return outbox.Relay(url, self.app, **options).drain()


@pytest.fixture
def shop(request: pytest.FixtureRequest) -> Iterator[Shop]:
    """Provides a `Shop` on its own broker. An indirect parameter gives the broker's settings."""
    with Broker(settings=getattr(request, "param", {})) as broker:
        test_shop = Shop(broker)
        with test_shop.app:
            yield test_shop
