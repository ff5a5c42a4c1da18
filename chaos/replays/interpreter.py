"""Runs a generated program as the code of a workflow."""

import asyncio
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import anyio

import taskq
from chaos.replays.evidence import Evidence
from chaos.replays.programs import Node

# One unit of a node's length: in real time, and on the test broker's clock.
REAL_UNIT_SECS = 0.004
BROKER_UNIT_SECS = 20
# How many times its length a slow step needs to clean up. Some take longer than a turn waits.
_CLEANUP_FACTOR = 4

go: taskq.Signal[Any, None] = taskq.Signal("go")


class Interpreter:
    """Writes to `evidence`, and calls `at_point` with the run's token wherever a fault may
    strike."""

    def __init__(self, app: taskq.App, evidence: Evidence, at_point: Callable[[int], None]) -> None:
        self._evidence = evidence
        self._at_point = at_point
        self._child = app.task(name="child")(lambda name, run: evidence.add_effect(run, name))

    async def run(self, program: Node) -> None:
        """The function of the workflow. It ends with a wake, so there is at least one replay."""
        await self._do(program)
        await self._step("last")
        await taskq.sleep_async("rest", 30)

    def _see(self, place: str, value: Any = None) -> None:
        run = taskq.current_task().token
        if run not in self._evidence.lost and self._evidence.add_line(run, place, value):
            self._at_point(run)

    async def _do(self, node: Node) -> None:
        try:
            value = await (self._join(node) if node.parts else self._leaf(node))
        except TimeoutError:
            self._see(f"{node.name} is", "late")
            await self._step(f"{node.name} fallback")
        else:
            self._see(f"{node.name} is", value)

    async def _do_each(self, nodes: list[Node]) -> None:
        for node in nodes:
            await self._do(node)

    async def _step(self, name: str, secs: float = 0, kind: str = "step") -> None:
        run, evidence = taskq.current_task().token, self._evidence

        def have_effect() -> None:
            if run not in evidence.lost:
                evidence.add_effect(run, name)
                self._at_point(run)

        def in_thread() -> None:
            have_effect()
            time.sleep(secs)

        async def in_task() -> None:
            have_effect()
            try:
                await asyncio.sleep(secs)
            except asyncio.CancelledError:
                if kind in ("tidy", "lingering"):
                    await asyncio.sleep(_CLEANUP_FACTOR * secs)
                if kind not in ("stubborn", "lingering"):
                    raise
            if kind == "fail":
                raise taskq.NoRetry("no")
            if kind == "flaky" and evidence.effects[name] < 2:
                raise OSError

        self._see(name)
        await taskq.step_async(name, in_thread if kind == "thread" else in_task)
        evidence.finished.add(name)

    async def _leaf(self, node: Node) -> Any:
        name, secs = node.name, node.length * REAL_UNIT_SECS
        broker_secs = node.length * BROKER_UNIT_SECS
        match node.kind:
            case "limited":
                await asyncio.wait_for(self._step(name, secs), 4 * REAL_UNIT_SECS)
            case "child" | "hooked":
                self._see(name)
                child = self._child.options(step=name, delay=broker_secs)
                await (await child.submit_async(name, taskq.current_task().token))
            case "nap":
                await taskq.sleep_async(name, broker_secs)
            case "signal":
                return await go.wait_async(name=name, timeout=broker_secs)
            case "sleep":
                await asyncio.sleep(secs)
            case "to_thread":
                await asyncio.to_thread(time.sleep, secs)
            case "foreign":
                await _wake_from_outside(secs)
            case kind:
                await self._step(name, secs, kind)
        return None

    async def _join(self, node: Node) -> Any:
        parts, secs = node.parts, node.length * REAL_UNIT_SECS
        match node.kind:
            case "seq":
                await self._do_each(parts)
            case "gather":
                await asyncio.gather(*map(self._do, parts))
            case "group":
                async with asyncio.TaskGroup() as group:
                    for part in parts:
                        group.create_task(self._do(part))
            case "room":
                room = asyncio.Semaphore(len(parts) - 1)
                await asyncio.gather(*(self._do_within(room, part) for part in parts))
            case "as_completed":
                room = asyncio.Semaphore(2)
                calls = [self._do_within(room, part) for part in parts]
                return [await call for call in asyncio.as_completed(calls)]
            case "catch":
                try:
                    await self._do_each(parts)
                except* taskq.StepFailed, taskq.CancelRequested, taskq.TaskCancelled:
                    await self._step(f"{node.name} undo")
            case "wait_for":
                await asyncio.wait_for(self._do_each(parts), secs)
            case "timeout":
                async with asyncio.timeout(secs):
                    await asyncio.gather(*map(self._do, parts))
            case "shield":
                await asyncio.wait_for(asyncio.shield(self._do_each(parts)), secs)
            case "scope":
                with anyio.fail_after(secs):
                    await self._do_each(parts)
            case _:
                return await self._wait(node)
        return None

    async def _do_within(self, room: asyncio.Semaphore, node: Node) -> str:
        async with room:
            await self._do(node)
        return node.name

    async def _wait(self, node: Node) -> list[int]:
        """Returns the indexes of the parts that `asyncio.wait` has found done."""
        tasks = [asyncio.create_task(self._do(part)) for part in node.parts]
        done, _ = await asyncio.wait(
            tasks,
            timeout=node.length * REAL_UNIT_SECS if node.kind == "poll" else None,
            return_when=asyncio.FIRST_COMPLETED if node.kind == "race" else asyncio.ALL_COMPLETED,
        )
        if node.kind == "race":
            for task in tasks:
                task.cancel()
        for task in tasks:
            if task in done:
                task.result()
        indexes = [tasks.index(task) for task in done]
        return indexes if node.kind == "wait_all" else sorted(indexes)


async def _wake_from_outside(secs: float) -> None:
    loop, woken = asyncio.get_running_loop(), asyncio.Event()

    def wake() -> None:
        with suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(woken.set)

    threading.Timer(secs, wake).start()
    await woken.wait()
