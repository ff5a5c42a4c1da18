"""Defines the order workflows that the campaign's workers run."""

import os
import time
from pathlib import Path

import taskq
from chaos.orders.ledger import Request, record

HOME_VARIABLE = "ORDERS_HOME"
BUG_VARIABLE = "ORDERS_BUG"
QUEUE = "orders"
# The answer comes this long after the effect, so that a worker can die between them.
ANSWER_SECS = 0.1

app = taskq.App(queue=QUEUE)
approved = taskq.Signal("approved", bool)


def outage_file(home: Path, action: str, number: int) -> Path:
    """Returns the file whose existence makes an action fail for an order.

    The action "answer" stands for the bank's answer to a charge that has had its effect.
    """
    return home / f"{action}-{number}.outage"


@app.task(max_retries=1, backoff=0.1)
def request(action: str, number: int) -> None:
    """Calls the bank or the warehouse."""
    _request(action, number)


def _request(action: str, number: int) -> None:
    home = Path(os.environ[HOME_VARIABLE])
    if outage_file(home, action, number).exists():
        raise ConnectionError(f"cannot {action} order {number}")
    record(home, Request(number, action, taskq.current_task().idempotency_key))
    time.sleep(ANSWER_SECS)
    if action == "charge" and outage_file(home, "answer", number).exists():
        raise TimeoutError(f"no answer to the charge of order {number}")


def _bug(*, affects_order: bool) -> None:
    if affects_order and os.environ.get(BUG_VARIABLE):
        raise AttributeError("a bad deploy")


@app.workflow(name="order", max_retries=1, backoff=0.1)
def order(number: int, approval_secs: float | None) -> str:
    """Charges in a step, and ships in a child."""
    taskq.undo(request.spec("refund", number))
    taskq.step("charge", _request, "charge", number)
    _bug(affects_order=number % 3 == 0)
    if not approved.wait(timeout=approval_secs):
        taskq.rollback("rejected")
    with taskq.commit():
        request.submit("ship", number).result()
        _bug(affects_order=number % 3 == 1)
    return "shipped"


@app.workflow(name="async_order", max_retries=1, backoff=0.1)
async def async_order(number: int, approval_secs: float | None) -> str:
    """Charges in a child, and ships in a step."""
    taskq.undo(request.spec("refund", number))
    payment = await request.submit_async("charge", number)
    await payment.result()
    _bug(affects_order=number % 3 == 0)
    if not await approved.wait_async(timeout=approval_secs):
        taskq.rollback("rejected")
    with taskq.commit():
        await taskq.step_async("ship", _request, "ship", number)
        _bug(affects_order=number % 3 == 1)
    return "shipped"


@app.workflow(name="shielded_order", max_retries=1, backoff=0.1)
def shielded_order(number: int, approval_secs: float | None) -> str:
    """Declares the refund after the charge, as if it needed the payment's id."""
    taskq.uuid("reference")  # No undo reverses this step, so a redrive may keep it.
    with taskq.shield():
        taskq.step("charge", _request, "charge", number)
        taskq.undo(request.spec("refund", number))
    if not approved.wait(timeout=approval_secs):
        taskq.rollback("rejected")
    with taskq.commit():
        taskq.step("ship", _request, "ship", number)
    return "shipped"


@app.workflow(name="marked_order", max_retries=1, backoff=0.1)
def marked_order(number: int, approval_secs: float | None) -> str:
    """Charges after the approval, has no refund, and marks a failure with a step."""
    if not approved.wait(timeout=approval_secs):
        return "rejected"
    with taskq.shield():
        try:
            taskq.step("charge", _request, "charge", number)
            request.submit("ship", number).result()
        except taskq.StepFailed, taskq.TaskFailed:
            taskq.now("mark as failed")
            raise
    return "shipped"


WORKFLOWS = (order, async_order, shielded_order, marked_order)
