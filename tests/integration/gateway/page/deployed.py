"""An app whose release 42 has a bug. `RELEASE` in the environment says which release runs."""

import os

import taskq

RELEASE = os.environ.get("RELEASE", "41")
app = taskq.App(name="shop", queue="orders", version=RELEASE)


def vat_rate(customer: str) -> float:
    if RELEASE == "42":
        raise LookupError(f"no VAT rate for {customer}")
    return 0.19


@app.task(name="shop.invoice", queue="billing", max_retries=0)
def invoice(customer: str) -> float:
    return vat_rate(customer)


@app.workflow(name="shop.order")
def order(order_id: int, total: int) -> str:
    taskq.step("reserve", lambda: {"order": order_id, "total": total})
    if total < 500:
        taskq.sleep("cooling off", 86_400)
        return "shipped"
    return f"approved by {taskq.Signal('approved', str).wait()}"
