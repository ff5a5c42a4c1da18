"""Sample workflows of a shop, for tests and screenshots of the command line and the web UI."""

import asyncio
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import taskq
from tests.waiting import until

approved = taskq.Signal("approved", str)


def orders(app: taskq.App) -> SimpleNamespace:
    """Adds the workflows to an app, and returns them in a namespace.

    It also has `charges`, the orders that were charged, and `broken`, the orders whose label cannot
    be printed.
    """
    charges: list[int] = []
    broken: set[int] = set()

    def charge_card(number: int) -> dict[str, str]:
        charges.append(number)
        return {"payment": f"pay-{number}"}

    def print_label(number: int) -> str:
        if number in broken:
            raise ConnectionError("the printer is out of paper")
        return f"label-{number}"

    @app.task(name="shop.mail", max_retries=0)
    def mail(to: str) -> str:
        if to.endswith(".invalid"):
            raise ValueError(f"no such domain: {to}")
        return f"sent to {to}"

    @app.task(name="shop.invoice", queue="billing")
    def invoice(number: int) -> str:
        return f"invoice-{number}.pdf"

    @app.workflow(name="shop.pack")
    def pack(number: int) -> str:
        taskq.step("weigh", lambda: 1.5)
        return f"parcel-{number}"

    @app.workflow(name="shop.order", max_retries=0, keep_args=True)
    def order(number: int) -> str:
        taskq.step("charge", charge_card, number)
        try:
            by = approved.wait(timeout=timedelta(days=3))
        except taskq.CancelRequested:
            taskq.step("refund", lambda: True)
            raise
        bill = invoice.options(step="invoice").submit(number)
        parcel = pack.options(step="pack").submit(number).result()
        bill.result()
        taskq.gather("mails", [mail.spec(to) for to in (f"{by}@example.org", "store@example.org")])
        taskq.step("label", print_label, number)
        return parcel

    @app.workflow(name="shop.sample", max_retries=0)
    def sample(number: int) -> str:
        taskq.step("charge", charge_card, number)
        try:
            return taskq.step("label", print_label, number)
        except taskq.StepFailed:
            taskq.now("mark as failed")
            raise

    workflows = {"order": order, "sample": sample, "mail": mail, **_others(app, mail)}
    return SimpleNamespace(**workflows, charges=charges, broken=broken)


def _others(app: taskq.App, mail: Any) -> dict[str, Any]:
    @app.workflow(name="shop.newsletter")
    def newsletter(count: int) -> int:
        readers = [f"reader{n}@example.{'invalid' if n == 777 else 'org'}" for n in range(count)]
        sent = taskq.gather("mails", [mail.spec(to) for to in readers], errors="return")
        taskq.sleep("rest", timedelta(hours=1))
        return len(sent)

    @app.workflow(name="shop.count")
    def count(steps: int) -> None:
        for number in range(steps):
            taskq.step(f"shelf {number}", lambda: 7)
        approved.wait()

    @app.workflow(name="shop.packed", codec="msgpack")
    def packed() -> None:
        taskq.step("digit", lambda: 49)  # in msgpack, the byte of the JSON text 1
        taskq.step("long", lambda: "x" * 2_000)

    @app.task(name="shop.resize")
    def resize(image: str, size: int) -> str:
        return f"{size}-{image}"

    def album(sizes: int) -> Any:
        """A graph with a part that no worker takes."""
        graph = app.graph()
        image = graph.add(resize.spec("cat.png", 4096), name="fetch")
        small = [graph.add(resize.spec(image.value, 64 << n % 5)) for n in range(sizes)]
        text = graph.add(mail.options(queue="editors").spec(image.value), name="caption")
        sheet = graph.add(resize.spec("sheet.png", 1), after=small, name="contact sheet")
        return graph.submit(graph.add(mail.spec(text.value), after=sheet, name="publish"))

    return {"newsletter": newsletter, "count": count, "packed": packed, "album": album}


def at_rest(handle: Any, what: str) -> str:
    """Waits until a workflow has ended or is waiting for `what`, and returns its id."""

    def rests() -> bool:
        status = handle.status()
        return bool(status.finished or (status.suspended and what in status.waits.note))

    until(rests, f"it has ended, or waits for {what}")
    return str(handle.id)


def dead_order(shop: SimpleNamespace, number: int) -> str:
    """Creates an order that was approved and has failed in its last step. Returns its id."""
    shop.broken.add(number)
    handle = shop.order.submit(number)
    at_rest(handle, "signal")
    approved.send(handle, "ann")
    return at_rest(handle, "its end")


def stuck_album(shop: SimpleNamespace, sizes: int) -> str:
    """Creates a graph, waits until it cannot go any further, and returns its id."""
    task_id = shop.album(sizes).id

    def has_contact_sheet() -> bool:
        steps = shop.app.client.steps.read(task_id).steps
        return any(step.name == "contact sheet" and step.outcome == "ok" for step in steps)

    until(has_contact_sheet, "the contact sheet is done")
    return str(task_id)


@contextmanager
def at_work(url: str) -> Iterator[SimpleNamespace]:
    """Yields the shop's workflows on a real node, while a worker runs in a thread."""
    with taskq.App(url, queue="shop") as app:
        shop = orders(app)
        shop.app = app
        with working(app):
            yield shop


@contextmanager
def working(app: taskq.App, queues: Sequence[str] = (), **options: Any) -> Iterator[None]:
    """Runs a worker for the app in a thread during the block."""
    worker = app.worker(queues, executor="thread", **options)
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_until_complete, args=(worker.serve(),))
    thread.start()
    try:
        yield
    finally:
        loop.call_soon_threadsafe(worker.stop)
        thread.join()
        loop.close()
