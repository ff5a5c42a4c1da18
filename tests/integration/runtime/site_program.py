"""A web application for `test_web_servers.py`, which submits through an app and through Celery.

It submits once at import, and once for each request. The queues' names begin with `QUEUE`.
"""

import os

if os.environ.get("PATCH_FIRST"):
    from gevent import monkey

    monkey.patch_all()

import asyncio

from celery import Celery

import taskq

URL = os.environ["URL"]
QUEUE = os.environ["QUEUE"]
app = taskq.App(URL)
celery = Celery("site", broker=URL, backend=URL)


@app.task(queue=f"{QUEUE}.app")
def with_app() -> None:
    pass


@celery.task(queue=f"{QUEUE}.celery")
def with_celery() -> None:
    pass


def submit(path: str) -> bytes:
    if path == "/app":
        with_app.submit()
    elif path == "/celery":
        with_celery.delay()
    return str(os.getpid()).encode()


def application(environ, start_response):
    body = submit(environ["PATH_INFO"])
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


async def asgi(scope, receive, send):
    assert type(asyncio.get_running_loop()).__module__ == "uvloop"
    if scope["path"] == "/app":
        await with_app.submit_async()
    body = submit(scope["path"].replace("/app", "/"))
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": body})


if not os.environ.get("NO_SUBMIT_AT_LOAD"):
    submit("/app")
    submit("/celery")
