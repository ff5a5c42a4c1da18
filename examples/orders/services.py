"""The bank and the warehouse. Real ones would be reached by HTTP; these keep a table in `shop.db`.

Like real ones they take an idempotency key: a repeated request with the same key has no effect.
"""

import sqlite3
import time
from contextlib import closing
from decimal import Decimal
from pathlib import Path

DATABASE = Path(__file__).with_name("shop.db")
SOLD_OUT = {"unicorn"}
# The answer comes this long after the effect, so a caller can die without having seen it.
ANSWER_SECS = 0.2


class SoldOutError(Exception):
    """The warehouse does not have the item."""


def charge(order: int, amount: Decimal, key: str) -> None:
    """Takes the payment for an order."""
    _record(order, f"charged {amount}", key)


def refund(order: int, key: str) -> None:
    """Pays back what the customer has paid for an order, which may be nothing."""
    paid = Decimal(0)
    for number, event in events():
        action, _, amount = event.partition(" ")
        if number == order and action == "charged":
            paid += Decimal(amount)
        elif number == order and action == "refunded":
            paid -= Decimal(amount)
    if paid:
        _record(order, f"refunded {paid}", key)


def ship(order: int, item: str, key: str) -> str:
    """Ships an item, and returns the number of its parcel."""
    if item in SOLD_OUT:
        raise SoldOutError(f"there is no {item} left")
    return f"P-{_record(order, f'shipped {item}', key):04}"


def events() -> list[tuple[int, str]]:
    """All that has happened, by order."""
    with closing(_connect()) as database:
        return database.execute("SELECT number, event FROM events ORDER BY number, id").fetchall()


def _record(order: int, event: str, key: str) -> int:
    with closing(_connect()) as database, database:
        database.execute("INSERT OR IGNORE INTO events VALUES (NULL, ?, ?, ?)", (order, event, key))
        (found,) = database.execute("SELECT id FROM events WHERE key = ?", (key,)).fetchone()
    time.sleep(ANSWER_SECS)
    return int(found)


def _connect() -> sqlite3.Connection:
    database = sqlite3.connect(DATABASE, timeout=30)
    database.execute(
        "CREATE TABLE IF NOT EXISTS events (id INTEGER PRIMARY KEY, number, event, key UNIQUE)"
    )
    return database
