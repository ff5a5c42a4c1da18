"""Workflows that receive signals, for tests of the outbox, the command line and the gateway."""

from types import SimpleNamespace

import taskq

added = taskq.Signal("added", int, answer=int)
paid = taskq.Signal("paid")
stage = taskq.Value("stage", str)
prices = taskq.Value("prices", list[int])
IDLE_SECS = 3_600


def carts(app: taskq.App) -> SimpleNamespace:
    """Adds the workflows `cart` and `buyer` to an app.

    A cart does not answer the price 0. Once it has closed `added`, it waits for `shipped`.
    """

    @app.workflow(name="cart", unique=lambda user: user)
    def cart(user: str) -> list[int]:
        items: list[int] = []
        stage.set("open")
        for signal, price in taskq.each(added, paid, idle=IDLE_SECS):
            if signal is paid:
                return items
            if price:
                items.append(price)
                prices.set(items)
                added.answer(sum(items))
        stage.set("closed")
        taskq.Signal("shipped").wait()
        return items

    @app.workflow(name="buyer", max_retries=0)
    def buyer(user: str, price: int, queue: str = "", timeout: int | None = None) -> int:
        to = (cart.options(queue=queue) if queue else cart).spec(user)
        stage.set("buying")
        added.send(to, 1, start=True)
        return added.ask(to, price, start=True, timeout=timeout)

    return SimpleNamespace(app=app, cart=cart, buyer=buyer)
