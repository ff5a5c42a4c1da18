"""The app whose tasks and workflows are half done in the crashed folders.

The worker of a release began them, and today's worker finishes them. So keep the name of this
module, and the names, arguments and steps of its functions.

Each effect adds a line to the file that SHOP_EFFECTS names, so a repeated one can be seen.
"""

import asyncio
import os
import threading
from datetime import date, timedelta
from decimal import Decimal
from pathlib import Path

import taskq

# The worker of the release serves only the first queue.
SHOP = "shop"
WAREHOUSE = "warehouse"

app = taskq.App(queue=SHOP)


def effect(action: str, order: str) -> str:
    line = f"{action} {order}"
    with Path(os.environ["SHOP_EFFECTS"]).open("a", encoding="utf-8") as file:
        file.write(line + "\n")
    return line


@app.task
def mail(order: str) -> str:
    return effect("mail", order)


@app.task(queue=WAREHOUSE)
def pack(order: str) -> str:
    return effect("pack", order)


@app.task
def pay_by_card(order: str) -> None:
    raise taskq.NoRetry(effect("decline", order))


def terms_of_sale():  # without an annotation
    return {17: Decimal("9.90"), "due": date(2027, 1, 31)}


def ship_after_the_crash(order: str) -> str:
    if "SHOP_WILL_CRASH" in os.environ:
        threading.Event().wait()
    return effect("ship", order)


if hasattr(app, "workflow"):  # from version 0.3.0
    approved = taskq.Signal("approved", str)
    PATIENCE = timedelta(days=3)

    @app.workflow
    def signal_first(order: str) -> list[str]:
        """Waits for a signal, and then for a child that the release's worker runs."""
        payment = taskq.step("charge", effect, "charge", order)
        try:
            approver = approved.wait(timeout=PATIENCE)
        except taskq.CancelRequested:
            taskq.step("refund", effect, "refund", order)
            pack.submit(order).result()
            taskq.step("close", effect, "close", order)
            raise
        letter = mail.submit(order).result()
        return [payment, approver, letter, taskq.step("ship", effect, "ship", order)]

    @app.workflow
    def child_first(order: str) -> list[str]:
        """Waits for a child that only today's worker runs, and then for a signal."""
        payment = taskq.step("charge", effect, "charge", order)
        taskq.sleep("cool off", 0.01)
        parcel = pack.submit(order).result()
        approver = approved.wait(timeout=PATIENCE)
        return [payment, approver, parcel, taskq.step("ship", effect, "ship", order)]

    @app.workflow
    async def concurrent(order: str) -> list[str]:
        """Waits for a signal and a child at once."""
        child = await pack.submit_async(order)
        charging = taskq.step_async("charge", effect, "charge", order)
        results = await asyncio.gather(charging, approved.wait_async(timeout=PATIENCE), child)
        return [*results, await taskq.step_async("ship", effect, "ship", order)]

    @app.workflow
    def exact(order: str) -> list[str]:
        """Stores values that keep their types only from level 7 on, and waits for a signal."""
        payment = taskq.step("charge", effect, "charge", order)
        terms = taskq.step("terms", terms_of_sale)
        approver = approved.wait(timeout=PATIENCE)
        assert terms == terms_of_sale()
        return [payment, approver, taskq.step("ship", effect, "ship", order)]

    @app.workflow
    def fallback(order: str) -> None:
        """Handles the failure of its child, which marks that child from level 7 on."""
        try:
            pay_by_card.submit(order).result()
        except taskq.TaskFailed:
            taskq.step("invoice", effect, "invoice", order)

    @app.workflow
    def interrupted(order: str) -> list[str]:
        """Is in its second step at the crash."""
        payment = taskq.step("charge", effect, "charge", order)
        return [payment, taskq.step("ship", ship_after_the_crash, order)]
