"""Runs workflows with declared undos and large values on a real `taskq worker --preload`.

Orders run one at a time. Each is judged by the effects that `order_app` has recorded for it. The
tasks of `option_load` run alongside them. The cluster must be at feature level 6 or above.
"""

import asyncio
import contextlib
import itertools
import json
import os
import random
import signal
import subprocess
import sys
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from uuid import UUID

from chaos.history import Final
from chaos.live import order_app
from chaos.live.actors import until_answered
from chaos.live.option_load import OptionLoad
from chaos.live.order_app import QUEUE
from chaos.live.readout import leave_out
from chaos.orders import ledger
from chaos.stamp import ROOT
from taskq import AsyncClient, TaskState
from taskq.client.identifier import new_task_id

# The effects that each outcome requires, in order.
EFFECTS = {
    "shipped": ["reserve", "charge", "ship"],
    "rolled back": ["reserve", "charge", "refund", "release"],
    "cancelled": ["reserve", "charge", "refund", "release"],
}
# Nodes treat values above 1 MiB as large.
LARGE_SIZE = 1_200_000
SMALL_SIZE = 100
LARGE_EVERY = 10
PACE_SECS = 1.0
POLL_SECS = 0.1
DRAIN_SECS = 90.0


class OrderLoad:
    """Call `start`, then `finish`, and always `close`. `seen` counts the orders that have ended."""

    def __init__(self, url: str, home: Path) -> None:
        self.seen: Counter[str] = Counter()
        self._url = url
        self._home = home / "orders"
        self._ledger = ledger.Reader(self._home)
        self._charged_orders: set[int] = set()
        # The intended outcomes of the orders that have ended, by order number.
        self._outcomes: list[str] = []
        self._violations: list[str] = []
        self._is_over = asyncio.Event()
        self._worker: subprocess.Popen[bytes] | None = None
        self._options = OptionLoad(url, self.seen)
        # The tasks that submit, by what they wait for.
        self._customers: dict[str, asyncio.Task[None]] = {}

    def start(self) -> None:
        """Starts the worker, and begins to place orders."""
        self._home.mkdir()
        (self._home / ledger.FILE_NAME).touch()
        (self._home / order_app.TOKENS_FILE).touch()
        command = [str(Path(sys.executable).with_name("taskq")), "worker"]
        command += [f"{order_app.__name__}:app", "--preload", "--executor", "process"]
        command += ["--concurrency", "3", "--lease", "10s"]
        variables = {**os.environ, "TASKQ_URL": self._url, order_app.HOME_VARIABLE: str(self._home)}
        with (self._home / "worker.log").open("ab") as log:
            # Ctrl-C must not reach the worker, because the last order still has to end.
            self._worker = subprocess.Popen(
                command, cwd=ROOT, env=variables, stdout=log, stderr=log, start_new_session=True
            )
        self._customers = {
            "order": asyncio.create_task(self._place_orders()),
            "task with options": asyncio.create_task(self._options.run(self._is_over)),
        }

    async def finish(self) -> list[str]:
        """Lets the last order end, stops the worker, and returns the broken promises."""
        if self._worker is None:
            return []
        self._is_over.set()
        for subject, customer in self._customers.items():
            try:
                await asyncio.wait_for(customer, DRAIN_SECS)
            except TimeoutError:
                self._violations.append(f"the last {subject} does not end")
        self._worker.terminate()
        exit_code = await asyncio.to_thread(self._worker.wait, DRAIN_SECS)
        if exit_code != 0:
            self._violations.append(f"the worker has exited with {exit_code}")
        requests = ledger.read(self._home)
        self._violations += wrong_effects(requests, self._outcomes)
        self._violations += self._options.violations(requests)
        return [f"orders: {line}" for line in self._violations]

    def close(self) -> None:
        """Stops placing orders, and kills the worker if it still runs."""
        for customer in self._customers.values():
            customer.cancel()
        if self._worker is not None and self._worker.poll() is None:
            os.killpg(self._worker.pid, signal.SIGKILL)
            self._worker.wait()

    def leave_out(self, final: Final) -> None:
        """Takes this load out of a read-out, because the checkers do not know its calls."""
        if self._worker is not None:
            tokens = (self._home / order_app.TOKENS_FILE).read_text().split()
            leave_out(final, QUEUE, map(int, tokens))

    async def _place_orders(self) -> None:
        async with AsyncClient(self._url) as client:
            for number, outcome in enumerate(itertools.cycle(EFFECTS)):
                # Even the shortest run has each outcome once.
                if number >= len(EFFECTS):
                    with contextlib.suppress(TimeoutError):
                        await asyncio.wait_for(self._is_over.wait(), PACE_SECS)
                    if self._is_over.is_set():
                        return
                await self._place_order(client, number, outcome)

    async def _place_order(self, client: AsyncClient, number: int, outcome: str) -> None:
        size = LARGE_SIZE if number % LARGE_EVERY == 0 else SMALL_SIZE
        document = random.Random(number).randbytes(size // 2).hex()
        spec = order_app.order.spec(number, outcome, document)
        spec.task_id = new_task_id()
        task_id = UUID(bytes=spec.task_id)
        await until_answered(partial(client.submit_spec, spec))
        while True:
            status = await until_answered(partial(client.status, task_id))
            if status.finished:
                break
            if outcome == "cancelled" and self._is_charged(number):
                await until_answered(partial(client.cancel, task_id))
            await asyncio.sleep(POLL_SECS)

        expected_state = TaskState.CANCELLED if outcome == "cancelled" else TaskState.COMPLETED
        if status.state is not expected_state:
            self._violations.append(f"order {number} ({outcome}) is {status.state.name}")
        elif outcome == "shipped":
            result = await until_answered(partial(client.result, task_id))
            if json.loads(result or b"null") != document[::-1]:
                self._violations.append(f"order {number} has a wrong result")
        self._outcomes.append(outcome)
        self.seen[f"orders {outcome}"] += 1
        if size == LARGE_SIZE:
            self.seen["large orders"] += 1

    def _is_charged(self, number: int) -> bool:
        for request in self._ledger.read_new():
            if request.action == "charge":
                self._charged_orders.add(request.order)
        return number in self._charged_orders


def wrong_effects(requests: Iterable[ledger.Request], outcomes: Sequence[str]) -> Iterator[str]:
    """Describes each order whose effects are wrong. An effect counts once per idempotency key."""
    keys = set()
    actions = defaultdict(list)
    for request in requests:
        if request.key not in keys:
            keys.add(request.key)
            actions[request.order].append(request.action)
    for number, outcome in enumerate(outcomes):
        if actions[number] != EFFECTS[outcome]:
            yield f"order {number} ({outcome}) has the effects {actions[number]}"
