"""The worker and the client of `earlier_load`. They use only what the previous release documents.

    python earlier_app.py worker|client

Both run until SIGTERM. The client first leaves some dead letters. It then runs one workflow at a
time, and exits at the first error.
"""

import contextlib
import itertools
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import taskq

QUEUE = "earlier"
TOKENS_FILE = "tokens"
FINISHED_FILE = "finished"
PACE_SECS = 0.1
RESULT_SECS = 60.0
AUDIT_COUNT = 50

app = taskq.App(queue=QUEUE)
tip = taskq.Signal("tip", int)


@app.task(name="tax")
def tax(price: int) -> int:
    """Returns the tax on a price."""
    return price // 5


@app.workflow(name="bill")
def bill(count: int) -> int:
    """Adds up the results of a step, a child and a signal."""
    price = taskq.step("price", lambda: 10 * count)
    return price + tax.submit(price).result() + tip.wait()


@app.workflow(name="audit", max_retries=0)
def audit(number: int) -> None:
    """Ends as a dead letter with a step and output, whose sizes its own record lacks."""
    taskq.step("read", lambda: "entry " * number)
    taskq.current_task().write(f"audit {number} has failed")
    raise ValueError(number)


@app.around_run
def _record_token(run: taskq.TaskContext, call_next: Callable[[], Any]) -> Any:
    """Records the lease token of each run, because the checkers account for all tokens."""
    _append(TOKENS_FILE, run.token)
    return call_next()


def _append(file_name: str, number: int) -> None:
    with Path(file_name).open("a") as file:
        file.write(f"{number}\n")


def _leave_dead_letters() -> None:
    for handle in [audit.submit(number) for number in range(AUDIT_COUNT)]:
        with contextlib.suppress(taskq.TaskFailed):
            handle.result(timeout=RESULT_SECS)


def _submit_bills() -> None:
    # A handler that sets a `threading.Event` deadlocks if it interrupts a wait for that event.
    signals: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    for count in itertools.count():
        handle = bill.submit(count)
        tip.send(handle, 1)
        total = handle.result(timeout=RESULT_SECS)
        assert total == 12 * count + 1, f"bill {count} has the total {total}"
        _append(FINISHED_FILE, count)
        time.sleep(PACE_SECS)
        if signals:
            return


if __name__ == "__main__":
    with app:
        if sys.argv[1] == "worker":
            app.worker(executor="thread").run()
        else:
            _leave_dead_letters()
            _submit_bills()
