"""What the shop's web pages would do.

python counter.py place NUMBER ITEM PRICE
python counter.py approve NUMBER NAME
python counter.py reject NUMBER NAME
python counter.py cancel NUMBER
python counter.py wait NUMBER
python counter.py ledger
"""

from __future__ import annotations

import sys
from decimal import Decimal

import services
from orders import Decision, app, decided, order

import taskq


def find(number: str) -> taskq.Handle[str]:
    """The latest workflow of an order, by its tag."""
    for found in app.client.search(tag=f"number:{number}", name=order.name, limit=1):
        return app.handle(found.id)
    raise SystemExit(f"There is no order {number}.")


def main(words: list[str]) -> None:
    match words:
        case ["place", number, item, price]:
            print(order.submit(int(number), item, Decimal(price)).id)
        case ["approve" | "reject" as verb, number, name]:
            # With a key, a second click counts as the first.
            decided.send(find(number), Decision(name, verb == "approve"), key=name)
        case ["cancel", number]:
            find(number).cancel()
        case ["wait", number]:
            print(find(number).result())
        case ["ledger"]:
            for ordered, event in services.events():
                print(f"order {ordered}: {event}")
        case _:
            raise SystemExit(__doc__)


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except taskq.TaskqError as error:
        raise SystemExit(str(error)) from None
