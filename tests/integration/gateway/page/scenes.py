"""Sample data that is hard to display: empty, huge, long, right-to-left or failing.

Each scene fills an empty node through a client, and specifies what to search for.
"""

import json
from collections.abc import Callable, Sequence
from typing import Any

import taskq
from taskq.commands import TaskResult, TaskResults
from taskq.messages.actions import StopWorker
from taskq.messages.flow import BlockTasks, CloseLimit, PutLimit
from taskq.messages.schedules import PauseSchedule, PutSchedule, TriggerSchedule
from tests.integration.gateway.page.orders import at_rest, working

JSON = {"content-type": "application/json"}
HOUR = 3_600
# Right-to-left texts. The last closes an isolate that is not open, and begins an endless override.
HEBREW = "שלום עולם"
ARABIC = "طلب جديد"
TURNING = "\u2069\u202egnp.exe"


def call(*arguments: Any, **named: Any) -> dict[str, Any]:
    """Returns the payload and the headers of a task with these arguments."""
    payload = json.dumps({"args": arguments, "kwargs": named}, ensure_ascii=False).encode()
    return {"payload": payload, "headers": JSON}


def traceback(line: str, depth: int = 3) -> str:
    frame = '  File "/srv/shop/payments.py", line 42, in charge\n    bank.debit(order)\n'
    return f"Traceback (most recent call last):\n{frame * depth}{line}"


def submit(client: taskq.Client, tasks: Sequence[dict[str, Any]]) -> list[Any]:
    handles = client.submit_many(tasks, timeout=300)
    assert not [handle for handle in handles if isinstance(handle, Exception)][:1]
    return handles


def run(
    client: taskq.Client, tasks: Sequence[dict[str, Any]], error: str = "", result: bytes = b"true"
) -> list[Any]:
    """Submits tasks, and ends the first run of each. Their queue must have no ready tasks."""
    handles = submit(client, tasks)
    worker = client.worker(name="earlier")
    ok = not error
    while claimed := worker.claim([tasks[0]["queue"]], max_tasks=1_000):
        outcomes = [
            (task.task_id, task.token, ok, result if ok else None, error) for task in claimed
        ]
        client.call(TaskResults([TaskResult(*outcome) for outcome in outcomes]))
    worker.deregister()
    return handles


def hold(client: taskq.Client, queue: str, worker_name: str, count: int = 1) -> Any:
    """Returns a worker that has claimed tasks of a queue, and never ends them."""
    worker = client.worker(name=worker_name, concurrency=count + 1, heartbeat_interval=HOUR)
    worker.register()
    worker.claim([queue], max_tasks=count, lease=HOUR)
    return worker


def empty(_client: taskq.Client) -> str:
    return "4711"


def _with_text(client: taskq.Client, queue: str, text: Callable[[str], str], lines: int) -> None:
    """Creates a little of everything, with `text(word)` in each text that a user can set."""
    task = {"queue": queue, "name": text("charge"), **call(text("Ann"), 7, text("Bob"), total=19)}
    task |= {"tags": ["order_id:4711", text("tag")], "keep_args": True}
    task["headers"] = {**JSON, text("header"): text("value")}
    error = traceback(f"ValueError: {text('card')} 402 {text('refused') * lines}", lines)
    run(client, [task], result=text("done").encode() * lines)
    run(client, [{**task, "backoff": HOUR, "backoff_max": HOUR}] * 2, error)
    submit(client, [task] * 2)
    hold(client, queue, text("worker"), 2)
    run(client, [{**task, "max_retries": 0}] * 2, error)
    client.call(PutLimit("bank", concurrency=2))
    client.call(CloseLimit("bank", HOUR * 1_000, text("note")))
    submit(client, [{**task, "lane": text("lane"), "limits": ["bank"]}] * 3)
    client.call(BlockTasks(text("refund"), text("lane"), note=text("note")))
    client.call(PutSchedule(queue, queue, text("report"), every_ms=HOUR * 1_000))
    client.call(TriggerSchedule(name=queue, id=None))
    client.call(PauseSchedule(queue, text("note")))


def long(client: taskq.Client) -> str:
    _with_text(client, "payments_" * 22, lambda word: (f"{word}_" * 50)[:100], 200)
    return "4711"


def right_to_left(client: taskq.Client) -> str:
    _with_text(client, "payments", lambda word: f"{HEBREW} {word[:3]} {TURNING} {ARABIC}", 1)
    return HEBREW


def failing(client: taskq.Client) -> str:
    def charges(numbers: range, **more: Any) -> list[dict[str, Any]]:
        task = {"queue": "payments", "name": "shop.charge", **more}
        return [
            {**task, "tags": [f"order_id:{n}"], **call(order_id=n, amount="19.90")} for n in numbers
        ]

    run(client, charges(range(4690, 4700), keep_args=True))
    mail = {"queue": "mails", "name": "shop.send", **call("ann@example.org")}
    run(client, [{**mail, "backoff": HOUR}] * 14, traceback("TimeoutError: no answer in 10 s"))
    run(client, [{**mail, "max_retries": 0}] * 2, "KeyboardInterrupt")
    for number, handle in enumerate(submit(client, [{**mail, "delay": HOUR}] * 2)):
        if number:
            handle.cancel()
    submit(client, [{"queue": "images", "name": "shop.thumbnail", **call("a.png")}] * 5)
    stopped = hold(client, "images", "images-1", 4)
    client.call(StopWorker(stopped.worker_id))
    hold(client, "images", "images-2")
    submit(client, [{"queue": "reports", "name": "shop.report", "priority": "high"}] * 3)
    client.call(PutSchedule("newsletter", "news", "shop.news", cron="0 9 * * MON", max_retries=0))
    client.call(TriggerSchedule(name="newsletter", id=None))
    run(client, [{"queue": "news", "max_retries": 0}], "no list of addresses")
    client.call(BlockTasks("shop.refund", note="refund bug"))
    refused = traceback("ConnectionError: bank.example.org refused the connection")
    run(client, charges(range(4700, 4712), max_retries=0), refused)
    return "4711"


def huge(client: taskq.Client) -> str:
    submit(client, [{"queue": f"tenant-{n:03}", "name": f"job.{n}"} for n in range(300)])
    for number in range(60):
        hold(client, f"tenant-{number:03}", f"worker-{number}")
        client.call(PutLimit(f"api-{number}", concurrency=1_000_000))
        client.call(PutSchedule(f"tick-{number}", "ticks", "tick", every_ms=HOUR * 1_000))
    submit(client, [{"queue": "lanes", "lane": f"customer-{n}"} for n in range(6_000)])
    task = {"queue": "orders", "name": "shop.confirm", "max_retries": 0}
    orders = [{**task, "tags": [f"order_id:{n}"], **call(order_id=n)} for n in range(40_000)]
    run(client, orders[:7_000], traceback("ConnectionError: the bank is away"))
    for letter in "abcdefghijkl":
        run(client, [task], f"KeyError: '{letter}'")
    submit(client, orders[7_000:])
    return "4711"


def dead_workflows(url: str) -> dict[str, str]:
    """Creates dead workflows with many buttons and warnings, and returns their addresses."""
    long_name = "charge_the_card_of_the_customer_" * 2

    def print_label() -> None:
        raise ConnectionError("the printer is out of paper")

    with taskq.App(url, queue="checkout") as app:

        @app.task(name="shop.refund_the_payment", max_retries=0)
        def refund() -> None:
            pass

        @app.workflow(name="shop.checkout_with_express_shipping", max_retries=0)
        def undone() -> None:
            taskq.undo(refund.spec())
            taskq.step(long_name, lambda: True)
            taskq.step("print_the_shipping_label", print_label)

        @app.workflow(name="shop.checkout", max_retries=0)
        def handled() -> None:
            taskq.step("charge", lambda: True)
            try:
                taskq.step(long_name, print_label)
            except taskq.StepFailed:
                taskq.now("mark as failed")
                raise

        with working(app):
            handles = {"undone": undone.submit(), "handled": handled.submit()}
            return {
                name: f"#/tasks/{at_rest(handle, 'its end')}" for name, handle in handles.items()
            }


SCENES: dict[str, Callable[[taskq.Client], str]] = {
    scene.__name__: scene for scene in (empty, huge, long, right_to_left, failing)
}
