"""The worker and the client of `earlier_load`. They use only what the previous release documents.

    python earlier_app.py worker|client

Both run until SIGTERM. The client runs one workflow at a time, and exits at the first error.
"""

import itertools
import signal
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import taskq

QUEUE = "earlier"
TOKENS_FILE = "tokens"
FINISHED_FILE = "finished"
PACE_SECS = 0.1
RESULT_SECS = 60.0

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


@app.around_run
def _record_token(run: taskq.TaskContext, call_next: Callable[[], Any]) -> Any:
    """Records the lease token of each run, because the checkers account for all tokens."""
    _append(TOKENS_FILE, run.token)
    return call_next()


def _append(file_name: str, number: int) -> None:
    with Path(file_name).open("a") as file:
        file.write(f"{number}\n")


def _submit_bills() -> None:
    is_over = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: is_over.set())
    for count in itertools.count():
        handle = bill.submit(count)
        tip.send(handle, 1)
        total = handle.result(timeout=RESULT_SECS)
        assert total == 12 * count + 1, f"bill {count} has the total {total}"
        _append(FINISHED_FILE, count)
        if is_over.wait(PACE_SECS):
            return


if __name__ == "__main__":
    with app:
        if sys.argv[1] == "worker":
            app.worker(executor="thread").run()
        else:
            _submit_bills()
