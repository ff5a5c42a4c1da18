"""A sample shop app with failing tasks, for tests and screenshots of the web UI."""

import time

import taskq

app = taskq.App(queue="orders")


@app.task(name="shop.confirm")
def confirm(order: int) -> dict[str, int]:
    return {"order": order, "items": order % 5 + 1}


@app.task(name="shop.thumbnail", queue="images")
def thumbnail(path: str, secs: float = 0.05) -> str:
    time.sleep(secs)
    return path.replace(".png", "-small.png")


@app.task(name="shop.send", queue="mails", max_retries=0)
def send(address: str) -> None:
    raise ConnectionError(f"mail.example.org refused the mail to {address}")


@app.task(name="shop.remind", queue="mails", max_retries=5, backoff=120.0)
def remind(address: str) -> None:
    raise TimeoutError("mail.example.org took longer than 10 s")


@app.task(name="shop.extract", queue="images", max_retries=1, backoff=0.1)
def extract(page: int) -> str:
    raise ValueError(f"page {page} has no text")


@app.task(name="shop.report", queue="reports")
def report(month: str) -> str:
    return month


@app.task(name="shop.bill", queue="billing")
def bill(customer: str) -> str:
    return customer
