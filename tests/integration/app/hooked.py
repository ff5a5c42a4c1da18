"""An app with every kind of hook, with batches and soft limits, for test_hooks_and_batches.py."""

import asyncio
import json
import os
import signal
import time
from contextvars import ContextVar
from decimal import Decimal

import sentry_sdk

import taskq

tenant = ContextVar("tenant", default=None)
path = ContextVar("path", default="")
app = taskq.App(queue=os.environ["Q"], carry=[tenant])
loops = []


def note(*words):
    with open("notes", "a") as file:
        file.write(json.dumps(words) + "\n")


def to_sentry(event, hint):
    tags = event.get("tags", {})
    note("sentry", tags.get("taskq.id"), tags.get("marked"))


class Nowhere(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        """Nothing leaves the process."""


sentry_sdk.init(
    "http://key@127.0.0.1:1/1",
    transport=Nowhere,
    before_send=to_sentry,
    default_integrations=False,
)


@app.on_process_start
async def connect():
    loops.append(asyncio.get_running_loop())
    yield
    note("closed")


@app.on_process_stop
def stop():
    note("stopped")


@app.around_run
def outer(run, call_next):
    token = path.set("outer")
    try:
        return call_next()
    finally:
        path.reset(token)
        note("outer", str(run.id))


@app.around_run
async def inner(run, call_next):
    assert loops == [asyncio.get_running_loop()]
    path.set(path.get() + " inner")
    try:
        return await call_next()
    except KeyError:
        return "caught"


@app.on_failure
def broken(run, error):
    raise SystemExit


@app.on_failure
async def tell(run, error):
    note("failed", str(run.id), type(error).__name__)


def act(how):
    note("function", str(taskq.current_task().id))
    if how == "mark":
        sentry_sdk.set_tag("marked", "yes")
    elif how == "die":
        os._exit(1)
    elif how == "hang":
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        time.sleep(600)
    elif how:
        raise {"key": KeyError, "value": ValueError}[how]
    return [tenant.get(), path.get()]


@app.task(name="plain")
def plain(how=""):
    return act(how)


@app.task(name="async")
async def coroutine(how=""):
    await asyncio.sleep(0)
    return act(how)


@app.task(name="slow plain", soft_timeout=0.3)
def slow(catch):
    try:
        while True:
            time.sleep(0.01)
    except taskq.SoftTimeout as error:
        if not catch:
            raise
        return str(error)


@app.task(name="slow async", soft_timeout=0.3)
async def slow_coroutine(catch):
    try:
        async with asyncio.TaskGroup() as group:
            child = group.create_task(asyncio.Event().wait())
    except taskq.SoftTimeout as error:
        if not catch:
            raise
        await asyncio.sleep(0)
        return child.cancelled() and str(error)


@app.task(name="batch plain", batch=25, batch_wait=600)
def batch(prices: list[Decimal]) -> list[tuple[Decimal, int] | Exception]:
    assert [run.args[0] for run in taskq.current_task().batch] == prices
    return [(price * 2, len(prices)) if price else ValueError("zero") for price in prices]


@app.task(name="batch async", batch=25, batch_wait=600)
async def batch_coroutine(prices: list[Decimal]):
    return batch(prices)


@app.task(name="few", batch=25, batch_wait=0.01)
def few(hows):
    return act(hows[0]) if hows[0] else None
