"""What the shop's web pages would do.

python counter.py place NUMBER ITEM PRICE
python counter.py approve NUMBER NAME
python counter.py reject NUMBER NAME
python counter.py cancel NUMBER
python counter.py wait NUMBER
python counter.py ledger
"""

import sys
from decimal import Decimal
from uuid import NAMESPACE_URL, uuid5

import services
from orders import Decision, app, decided, order

import taskq


def find(number: str) -> taskq.Handle[str]:
    """The workflow of an order. Its id follows from the number, so a second click places none."""
    return app.handle(uuid5(NAMESPACE_URL, f"order {int(number)}"))


def main(words: list[str]) -> None:
    match words:
        case ["place", number, item, price]:
            place = order.options(task_id=find(number).id)
            print(place.submit(int(number), item, Decimal(price)).id)
        case ["approve" | "reject" as verb, number, name]:
            # With a key, a second click counts as the first.
            decided.send(find(number), Decision(name, verb == "approve"), key=name)
        case ["cancel", number]:
            print("cancelling" if find(number).cancel().requested else "not running")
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
    except taskq.NotFound:
        raise SystemExit(f"There is no open order {sys.argv[2]}.") from None
    except taskq.TaskqError as error:
        raise SystemExit(str(error)) from None
