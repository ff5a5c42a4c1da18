"""An order from the payment to the parcel, or to the refund.

`taskq worker orders:app` runs it.
"""

from __future__ import annotations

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


class RejectedError(Exception):
    """The order was not approved."""


decided = taskq.Signal("decided", Decision)


def charge(number: int, price: Decimal) -> services.Payment:
    # A step runs again if its worker dies before the result is stored. Its key stays the same.
    return services.charge(number, price, taskq.current_task().step_key)


def refund(payment: services.Payment) -> None:
    # Not the step's key, which changes at a redrive: a payment is refunded at most once.
    services.refund(payment, f"refund {payment.id}")


@app.task(max_retries=10, give_up_on=services.SoldOutError)
def ship(number: int, item: str) -> str:
    """A child of the order, because it has retries of its own."""
    return services.ship(number, item, str(taskq.current_task().id))


@app.workflow(tags=["number"])
def order(number: int, item: str, price: Decimal) -> str:
    """Returns what has become of the order."""
    with taskq.shield():  # a cancel waits until we know whether the customer has paid
        payment = taskq.step("charge", charge, number, price)
    try:
        # A step, so that a new limit does not change orders that wait. It also heeds a cancel.
        if taskq.step("needs approval", lambda: price > APPROVAL_LIMIT):
            decision = decided.wait(timeout=timedelta(days=3))
            if not decision.approved:
                raise RejectedError(f"rejected by {decision.by}")
        with taskq.shield():  # too late to cancel
            parcel = ship.submit(number, item).result()
    except (RejectedError, TimeoutError, taskq.TaskFailed, taskq.TaskCancelled) as error:
        taskq.step("refund", refund, payment)
        return f"refunded: {str(error).splitlines()[0]}"
    except taskq.CancelRequested:
        taskq.step("refund", refund, payment)
        raise
    return f"shipped in parcel {parcel}"
