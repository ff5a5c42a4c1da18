"""Makes random sagas, deploys random changes while they run, and judges their refunds.

All undos have the same task, which is the hardest case. To play more seeds than the tests do:

    python -m tests.integration.workflows.deploys.random_sagas 1000
"""

import asyncio
import logging
import random
import sys
from collections import Counter
from contextlib import nullcontext
from dataclasses import dataclass, replace

import taskq
from taskq.testing import Broker

go = taskq.Signal("go")
# Where an item declares its undo: before its work, after it in a shield, after it, or nowhere.
PLACES = ["before", "before", "shield", "after", ""]
CHANGES = ["none", "reword", "reword all", "add undo", "remove undo", "move undo", "add", "remove"]


@dataclass(frozen=True)
class Item:
    """One piece of work. A `slow` child and a `flaky` step take a second attempt."""

    name: str
    kind: str
    undo: str
    reason: int = 0


@dataclass(frozen=True)
class Outcome:
    """`verdict` is "right", "stopped", or a description of a wrong result."""

    changes: tuple[str, ...]
    verdict: str


class Saga:
    """One workflow. Its `stages` are lists of items that run in parallel, or the names of waits."""

    def __init__(self, broker, app, seed):
        self.broker = broker
        self.app = app
        self.random = random.Random(seed)
        self.is_async = self.random.random() < 0.5
        self.item_count = 0
        self.stages = [self.new_stage(number) for number in range(self.random.randint(2, 6))]
        self.attempts = Counter()
        self.works = Counter()
        self.refunds = Counter()
        # The items whose undos any version of the code has declared.
        self.declared = set()
        self.refund = app.task(name="refund")(lambda item, reason: self.refunds.update([item]))
        self.child = app.task(name="child")(self.work)
        function = self.async_function if self.is_async else self.function
        self.handle = app.workflow(name="saga")(function).submit()

    def new_item(self):
        self.item_count += 1
        kind = self.random.choice(["step", "step", "child", "slow", "flaky"])
        return Item(f"item{self.item_count}", kind, self.random.choice(PLACES))

    def new_stage(self, number):
        if number and self.random.random() < 0.3:
            return f"{self.random.choice(['sleep', 'signal'])} {number}"
        return [self.new_item() for _ in range(self.random.randint(1, 3 if self.is_async else 1))]

    def work(self, name, kind):
        self.attempts[name] += 1
        if kind in ("slow", "flaky") and self.attempts[name] == 1:
            raise taskq.Retry(after=10)
        self.works[name] += 1

    def declare(self, item, place):
        if item.undo == place:
            taskq.undo(self.refund.spec(item.name, f"reason {item.reason}"))
            self.declared.add(item.name)

    def function(self):
        for stage in self.stages:
            if isinstance(stage, list):
                self.run_item(*stage)
            elif stage.startswith("sleep"):
                taskq.sleep(stage, 10)
            else:
                go.wait(name=stage)
        go.wait()
        taskq.rollback()

    def run_item(self, item):
        self.declare(item, "before")
        with taskq.shield() if item.undo == "shield" else nullcontext():
            if item.kind in ("step", "flaky"):
                taskq.step(f"do-{item.name}s", self.work, item.name, item.kind)
            else:
                self.child.options(step=f"do-{item.name}s").submit(item.name, item.kind).result()
            self.declare(item, "shield")
        self.declare(item, "after")

    async def async_function(self):
        for stage in self.stages:
            if isinstance(stage, list):
                await asyncio.gather(*map(self.run_item_async, stage))
            elif stage.startswith("sleep"):
                await taskq.sleep_async(stage, 10)
            else:
                await go.wait_async(name=stage)
        await go.wait_async()
        taskq.rollback()

    async def run_item_async(self, item):
        self.declare(item, "before")
        with taskq.shield() if item.undo == "shield" else nullcontext():
            if item.kind in ("step", "flaky"):
                await taskq.step_async(f"do-{item.name}s", self.work, item.name, item.kind)
            else:
                child = self.child.options(step=f"do-{item.name}s")
                await (await child.submit_async(item.name, item.kind))
            self.declare(item, "shield")
        self.declare(item, "after")

    def deploy(self, change):
        """Changes the code. Returns the change, or "none" if the code has nothing to change."""
        if change == "add":
            self.stages.insert(self.random.randint(0, len(self.stages)), [self.new_item()])
            return change
        stages = [stage for stage in self.stages if isinstance(stage, list)]
        slots = [(stage, index) for stage in stages for index in range(len(stage))]
        if change != "remove":
            needs_undo = change != "add undo"
            slots = [(stage, i) for stage, i in slots if bool(stage[i].undo) == needs_undo]
        if change == "none" or not slots:
            return "none"
        for stage, index in slots if change == "reword all" else [self.random.choice(slots)]:
            item = stage[index]
            if change == "remove":
                del stage[index]
                continue
            place = "" if change == "remove undo" else item.undo
            if change in ("add undo", "move undo"):
                place = self.random.choice([other for other in PLACES if other not in ("", place)])
            stage[index] = replace(item, undo=place, reason=item.reason + 1)
        self.stages = [stage for stage in self.stages if stage]
        return change

    def advance(self):
        """Ends whatever the workflow waits for. Returns whether it is still unfinished."""
        status = self.handle.status()
        if not status.finished and "signal" in status.waits.text:
            go.send(self.handle)
        self.broker.advance(10)
        self.broker.run(self.app)
        return not self.handle.status().finished

    def verdict(self):
        status = self.handle.status()
        if twice := [name for name, count in (self.works | self.refunds).items() if count > 1]:
            return f"twice: {twice}"
        if status.state is taskq.TaskState.DEAD and "TaskCancelled" in status.reason:
            return "right"  # The deploy has put a shield around a child that was just cancelled.
        if status.state is taskq.TaskState.DEAD:
            is_stop = "has other arguments" in status.reason or "is unfinished" in status.reason
            return "stopped" if is_stop else status.reason
        if lost := self.declared & self.works.keys() - self.refunds.keys():
            return f"not refunded: {sorted(lost)}"
        return "right" if status.finished else "unfinished"


def play(broker, seed, change_count):
    """Plays one saga. Its changes come in one deploy, or in several."""
    with taskq.App(broker.url, queue=f"saga-{seed}-{change_count}") as app:
        saga = Saga(broker, app, seed)
        broker.run(app)
        changes = []
        for _ in range(change_count):
            for _ in range(saga.random.choice([0, 0, 1, 2])):
                saga.advance()
            if not saga.handle.status().finished:
                changes.append(saga.deploy(saga.random.choice(CHANGES)))
        for _ in range(saga.random.choice([0, 1, 30, 30])):
            if not saga.advance():
                break
        if not saga.handle.status().finished:
            saga.handle.cancel()
        for _ in range(30):
            if not saga.advance():
                break
        return Outcome(tuple(changes), saga.verdict())


def main(seed_count, change_count=1):
    """Prints the wrong results, and how often each change has stopped a saga."""
    logging.disable(logging.CRITICAL)
    counts = Counter()
    with Broker() as broker:
        for seed in range(seed_count):
            outcome = play(broker, seed, change_count)
            is_wrong = outcome.verdict not in ("right", "stopped")
            if is_wrong:
                print(seed, outcome)  # noqa: T201
            changes = outcome.changes if change_count == 1 else "several"
            counts[str(changes), "wrong" if is_wrong else outcome.verdict] += 1
    for (changes, verdict), count in sorted(counts.items()):
        print(changes, verdict, count)  # noqa: T201


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
