"""Defines the app that executes generated programs through the public workflow API."""

import asyncio
import inspect
import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import taskq
from chaos.workflows.account import Account, RunLog
from chaos.workflows.programs import (
    COROUTINE,
    LEAF,
    PLAIN,
    QUEUE,
    RETRIES,
    SINGLE_RUN_LEAF,
    Block,
    Job,
    Player,
)
from chaos.workflows.worker import LEASE_MS

GO = taskq.Signal("go", str)
# The chance that a task with `at_most_once` runs for longer than its lease.
STALL_CHANCE = 0.1


def make_app(account: Account, chance: random.Random) -> taskq.App:
    """Its runs write into `account`. A workflow's result is a checksum of its trace."""
    app = taskq.App(queue=QUEUE)
    workflow = app.workflow

    @workflow(name=COROUTINE, max_retries=RETRIES, backoff=0.05)
    async def coroutine(label: str, block: Block, seen: list[str]) -> str:
        run = account.runs[taskq.current_task().token]
        await _Code(app, account, run, chance).play(block)
        return run.summary

    @workflow(name=PLAIN, max_retries=RETRIES, backoff=0.05)
    def plain(label: str, block: Block, seen: list[str]) -> str:
        # Its operations block, so the coroutine ends without a loop.
        try:
            coroutine.function(label, block, seen).send(None)
        except StopIteration as end:
            return str(end.value)
        raise AssertionError("a plain workflow has awaited something")

    @app.task(name=LEAF)
    async def leaf(label: str, block: Block, seen: list[str]) -> str:
        await asyncio.sleep(chance.choice((0, 0, 0, 0.3)))
        if block:
            raise taskq.NoRetry(label)
        return label

    @app.task(name=SINGLE_RUN_LEAF, max_retries=RETRIES)
    async def single_run_leaf(label: str, block: Block, seen: list[str]) -> str:
        if chance.random() < STALL_CHANCE:
            await asyncio.sleep(1.5 * LEASE_MS / 1000)
        return await leaf.function(label, block, seen)

    return app


class _Code(Player):
    def __init__(
        self, app: taskq.App, account: Account, run: RunLog, chance: random.Random
    ) -> None:
        super().__init__(run.trace)
        self._app, self._account, self._run, self._chance = app, account, run, chance
        self._is_plain = run.name == PLAIN
        self._handles: dict[str, Any] = {}

    async def _call(self, owner: Any, name: str, /, *args: Any, **kwargs: Any) -> Any:
        if self._is_plain:
            return getattr(owner, name)(*args, **kwargs)
        return await getattr(owner, f"{name}_async")(*args, **kwargs)

    async def side_by_side(self, blocks: list[Block]) -> list[Exception | None]:
        return await asyncio.gather(*map(self.branch, blocks))

    async def step(self, name: str, failures: int) -> Any:
        def work() -> str:
            count = self._account.step_runs(self._run, name, taskq.current_task().step_key)
            if count <= failures:
                raise ValueError(name)
            return f"call {count}"

        async def work_slowly() -> str:
            try:
                return work()
            finally:
                await asyncio.sleep(self._chance.choice((0, 0.01, 0.1)))

        function: Callable[[], Any] = work if self._is_plain else work_slowly
        return await self._call(taskq, "step", name, function)

    async def now(self, name: str) -> str:
        return taskq.now(name).isoformat()

    async def sleep(self, name: str, secs: float) -> None:
        await self._call(taskq, "sleep", name, secs)

    async def wait(self, name: str, timeout_secs: float | None) -> Any:
        self._run.endless_waits += [name] if timeout_secs is None else []
        value = await self._call(GO, "wait", name=name, timeout=timeout_secs)
        self._run.seen.append(value)
        return value

    def _task(self, name: str) -> Any:
        task = self._app.tasks[name]
        # The decorator lacks the option, so that only the cluster can prevent a second run.
        return task.options(at_most_once=True) if name == SINGLE_RUN_LEAF else task

    async def start(self, name: str, job: Job) -> None:
        task = self._task(job[0]).options(step=name)
        self._handles[name] = await self._call(task, "submit", *job[1:], [])

    async def join(self, name: str, child: str) -> Any:
        with self._noting_failure(child):
            result = self._handles[child].result()
            return await result if inspect.isawaitable(result) else result

    async def gather(self, name: str, jobs: list[Job]) -> Any:
        specs = [self._task(task).spec(*rest, []) for task, *rest in jobs]
        with self._noting_failure(name):
            return await self._call(taskq, "gather", name, specs)

    @contextmanager
    def _noting_failure(self, name: str) -> Iterator[None]:
        try:
            yield
        except taskq.TaskError:
            self._run.failed_children.add(name)
            raise

    async def first(self, name: str, children: list[str], timeout_secs: float | None) -> str:
        handles = [self._handles[child] for child in children]
        winner = await self._call(taskq, "first", name, *handles, timeout=timeout_secs)
        return next(child for child in children if self._handles[child] is winner)

    async def restart(self, name: str, block: Block) -> None:
        taskq.restart(self._run.label, block, self._run.seen_before + self._run.seen)
