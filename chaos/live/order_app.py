"""Defines the app that the worker of `order_load` runs. It records its effects in files."""

import os
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import taskq
from chaos.orders import ledger
from taskq.functions.context import TaskContext

QUEUE = "orders"
HOME_VARIABLE = "ORDERS_HOME"
TOKENS_FILE = "tokens"
# Every fault can cost an attempt.
RETRIES_MAX = 100
# How long a notice runs, so that faults can hit it.
NOTICE_SECS = 0.3
IMPORTING_PID = os.getpid()

app = taskq.App(queue=QUEUE)
never_sent = taskq.Signal("never sent", bool)


@app.workflow(name="order", max_retries=RETRIES_MAX, backoff=0.1)
def order(number: int, outcome: str, document: str) -> str:
    """Reserves and charges, and then ends with `outcome`. Returns the reversed document."""
    taskq.undo(request.spec(number, "release"))
    taskq.step("reserve", _record_effect, number, "reserve")
    receipt = taskq.step("receipt", lambda: document[::-1])
    taskq.undo(request.spec(number, "refund"))
    request.submit(number, "charge").result()
    if outcome == "rolled back":
        taskq.rollback("rejected")
    if outcome == "cancelled":
        never_sent.wait()
    with taskq.commit():
        taskq.step("ship", _record_effect, number, "ship")
    return receipt


@app.task(name="request", max_retries=RETRIES_MAX, backoff=0.1)
def request(number: int, action: str) -> None:
    """Records an effect. The first attempt of some refunds then kills its pool process."""
    _record_effect(number, action)
    if action == "refund" and number % 4 == 1 and taskq.current_task().attempt == 1:
        signal.raise_signal(signal.SIGKILL)


@app.task(name="notice", max_retries=RETRIES_MAX, backoff=0.1)
def notice(number: int, crashes: bool) -> None:
    """Records that a run has begun. With `crashes`, the first attempt kills its pool process."""
    _record_effect(number, "notify")
    if crashes and taskq.current_task().attempt == 1:
        signal.raise_signal(signal.SIGKILL)
    time.sleep(NOTICE_SECS)


def _record_effect(number: int, action: str) -> None:
    if os.getpid() == IMPORTING_PID:
        action += " in a process that was not forked"
    ledger.record(_home(), ledger.Request(number, action, taskq.current_task().idempotency_key))


@app.around_run
def _record_token(run: TaskContext, call_next: Callable[[], Any]) -> Any:
    """Records the lease token of each run, because the checkers account for all tokens."""
    with (_home() / TOKENS_FILE).open("a") as file:
        file.write(f"{run.token}\n")
    return call_next()


def _home() -> Path:
    return Path(os.environ[HOME_VARIABLE])
