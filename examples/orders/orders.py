"""An order from the payment to the parcel, or to the refund.

`taskq worker orders:app` runs it.
"""

from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal

import services

import taskq

app = taskq.App(queue="orders")

# A more expensive order must be approved.
APPROVAL_LIMIT = Decimal(100)


@dataclass(frozen=True)
class Decision:
    """The answer to a request for approval."""

    by: str
    approved: bool


decided = taskq.Signal("decided", Decision)


def charge(number: int, price: Decimal) -> None:
    """Charges the customer. If a crash repeats this step, the bank recognises its key."""
    services.charge(number, price, taskq.current_task().idempotency_key)


@app.task(max_retries=10)
def refund(number: int) -> None:
    """Refunds the order's payment, if it has one."""
    services.refund(number, taskq.current_task().idempotency_key)


@app.task(max_retries=10, give_up_on=services.SoldOutError)
def ship(number: int, item: str) -> str:
    """Ships the item, and returns the number of its parcel."""
    return services.ship(number, item, taskq.current_task().idempotency_key)


@app.workflow(tags=["number"])
def order(number: int, item: str, price: Decimal) -> str:
    """Charges and ships an order. If it fails or is cancelled, the payment is refunded."""
    # Declared first, because a charge that fails may still have reached the bank.
    taskq.undo(refund.spec(number))
    taskq.step("charge", charge, number, price)
    # A step, so that a new limit does not change the orders that are waiting.
    if taskq.step("needs approval", lambda: price > APPROVAL_LIMIT):
        decision = decided.wait(timeout=timedelta(days=3))
        if not decision.approved:
            taskq.rollback(f"refunded: rejected by {decision.by}")
    with taskq.commit():  # Too late to cancel. Once the item has shipped, the undo is dropped.
        parcel = ship.submit(number, item).result()
    return f"shipped in parcel {parcel}"
