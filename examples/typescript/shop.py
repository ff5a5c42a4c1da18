"""A task and a workflow, which client.ts calls."""

from dataclasses import dataclass

import taskq

app = taskq.App(queue="shop")


@dataclass
class Receipt:
    """The proof of a payment."""

    order: int
    last_digits: str


@dataclass
class Approval:
    """Who has allowed an order to ship."""

    by: str


approved = taskq.Signal("approved", Approval)


@app.task(max_retries=0, unique="order", unique_for=3600, hide_args=True)
def charge(order: int, card: str) -> Receipt:
    """Charges a card, once for each order."""
    return Receipt(order, card[-4:])


def pack(order: int) -> None:
    """Tells the caller how the work goes."""
    taskq.current_task().write(f"Packing order {order}.\n")


@app.workflow(unique="order", tags="order")
def ship(order: int) -> str:
    """Ships an order once it is approved."""
    approval = approved.wait()
    taskq.step("pack", pack, order)
    return f"Shipped, approved by {approval.by}."
