"""The simulator's main workload, whose clients submit, run, cancel and query tasks.

Workers may fail, stall or disappear. Clients retry requests with unknown outcomes, and sometimes
also repeat requests that have succeeded.
"""

import asyncio
import random
import zlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any

from chaos.checkers import repeated_claim
from chaos.sim.caller import HASTY_CHANCE, HASTY_SECS, RATE_MAX, TIMEOUT_SECS, Caller
from chaos.sim.clocks import WALL_START_SECS
from chaos.sim.tasks import BACKOFF_MS, LARGE_SIZE, QUEUES, ageing_queues, new_task, submitted
from chaos.sim.world import World
from taskq import commands
from taskq.messages.maps import GetKeys, Pair, SetKey
from taskq.results import TaskState

LEASE_MS = (1_000, 1_500, 3_000)
HEARTBEAT_MS = 1_500
# A claim or a query of a task that is not there yet waits so long.
WAIT_MS = (0, 0, 0, 300, 1_500)
# Now and then a producer submits so many in a row, so that a queue forms.
BURST, BURST_CHANCE = 7, 0.1
LARGE_MAP = "large"


@dataclass(frozen=True)
class Held:
    """A task that a worker holds."""

    task_id: bytes
    token: int
    lease_secs: float


Actor = Callable[[Caller, random.Random], Coroutine[Any, Any, None]]


class Crowd(ABC):
    """All clients of a run, on the clients' loop; `stop` lets them end what they are at."""

    def __init__(self, world: World, make_caller: Callable[[random.Random], Caller]) -> None:
        self._world = world
        self._make_caller = make_caller
        self._stopping = False
        self.tasks: list[asyncio.Task[None]] = []

    @abstractmethod
    def _actors(self) -> list[Actor]:
        """What each client does."""

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        """Starts them all."""
        for actor in self._actors():
            self._start_actor(loop, actor)

    def _start_actor(self, loop: asyncio.AbstractEventLoop, actor: Actor) -> None:
        chance = self._world.generator("client", len(self.tasks))
        task = loop.create_task(actor(self._make_caller(chance), chance))
        task.add_done_callback(self._ended)
        self.tasks.append(task)

    def send_large_value(self, loop: asyncio.AbstractEventLoop) -> None:
        """Starts one more client, which sends a large value through any node."""
        self._start_actor(loop, self._large_sender)

    async def _large_sender(self, caller: Caller, chance: random.Random) -> None:
        """Stores the value in a map, and reads it back. That fits every workload."""
        key = chance.randbytes(8).hex()
        value = chance.randbytes(LARGE_SIZE)
        args = {"key": key}
        store = SetKey(LARGE_MAP, key, value)
        call, _ = await caller.call("set large", store, args, _nothing, TIMEOUT_SECS)
        if not call.ok:
            return
        fetch = GetKeys(LARGE_MAP, [key])
        call, found = await caller.call("get large", fetch, args, _nothing, TIMEOUT_SECS)
        if call.ok and [Pair(*pair).value for pair in found.pairs] != [value]:
            self._world.violate(f"P1: the large value {key} was not read as it was stored")

    def _ended(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and task.exception() is not None:
            self._world.violate(f"a client failed: {task.exception()!r}")

    def stop(self) -> None:
        """Nothing new is begun."""
        self._stopping = True

    @property
    def done(self) -> bool:
        """Whether every call has ended."""
        return all(task.done() for task in self.tasks)

    @property
    def unfinished(self) -> list[Any]:
        """The tasks for whose end they wait."""
        return []

    async def _go_on(self, chance: random.Random, mean_secs: float) -> bool:
        await asyncio.sleep(chance.uniform(0, 2 * mean_secs))
        return not self._stopping


class Actors(Crowd):
    """The clients of plain tasks."""

    def __init__(self, world: World, make_caller: Callable[[random.Random], Caller]) -> None:
        super().__init__(world, make_caller)
        self._specs: list[commands.SubmitTask] = []

    def _actors(self) -> list[Actor]:
        return [*[self._producer] * 2, *[self._worker] * 4, self._asker]

    def _timeout(self, chance: random.Random) -> float:
        return HASTY_SECS if chance.random() < HASTY_CHANCE else TIMEOUT_SECS

    # --- producers --------------------------------------------------------------------------------

    async def _producer(self, caller: Caller, chance: random.Random) -> None:
        for queue in ageing_queues():
            made = False
            while not made and not self._stopping:
                args = {"queue": queue.queue, "ageing_ms": queue.ageing_ms}
                call, _ = await caller.call("queue", queue, args, _nothing, TIMEOUT_SECS)
                made = call.ok
        while await self._go_on(chance, 1.2):
            for _ in range(BURST if chance.random() < BURST_CHANCE else 1):
                again = self._specs and chance.random() < 0.15
                spec = chance.choice(self._specs) if again else self._new_spec(chance)
                timeout_secs = self._timeout(chance)
                await caller.call("submit", spec, submitted(spec), _nothing, timeout_secs)

    async def _large_sender(self, caller: Caller, chance: random.Random) -> None:
        """Submits the value as a task, so that it also travels to a worker."""
        spec = new_task(chance, WALL_START_SECS + self._world.now)
        # The first queue needs no `CreateQueue` before its tasks.
        spec = spec._replace(queue=QUEUES[0], payload=chance.randbytes(LARGE_SIZE))
        call, _ = await caller.call("submit", spec, submitted(spec), _nothing, TIMEOUT_SECS)
        self._world.counts["large tasks"] += call.ok

    def _new_spec(self, chance: random.Random) -> commands.SubmitTask:
        spec = new_task(chance, WALL_START_SECS + self._world.now)
        self._specs.append(spec)
        return spec

    # --- workers ----------------------------------------------------------------------------------

    async def _worker(self, caller: Caller, chance: random.Random) -> None:
        while not self._stopping:
            worker = _Worker(self._world, caller, chance)
            if not await worker.register():
                continue
            while await self._go_on(chance, 1.6):
                for held in await worker.claim(self._timeout(chance)):
                    await self._work(worker, held, chance)
                if chance.random() < 0.05:  # goes, or vanishes with what it holds
                    if chance.random() < 0.5:
                        await worker.deregister(self._timeout(chance))
                    break

    async def _work(self, worker: _Worker, held: Held, chance: random.Random) -> None:
        drawn, timeout_secs = chance.random(), self._timeout(chance)
        if drawn < 0.08:
            return  # never heard of again
        if drawn < 0.2:
            await asyncio.sleep(held.lease_secs + chance.uniform(-0.3, 1.0))
        elif drawn < 0.25:
            await worker.heartbeat(held, timeout_secs)
        elif drawn < 0.3:
            await worker.extend(held, timeout_secs)
        if drawn < 0.4:
            await worker.fail(held, timeout_secs)
        elif drawn < 0.5:
            await worker.release(held, chance.choice((0, 0, 400)), timeout_secs)
        else:
            await worker.complete(held, timeout_secs, twice=chance.random() < 0.15)

    # --- the others -------------------------------------------------------------------------------

    async def _asker(self, caller: Caller, chance: random.Random) -> None:
        while await self._go_on(chance, 1.0):
            if not self._specs:
                continue
            task_id = chance.choice(self._specs[-40:]).id
            assert task_id is not None
            if chance.random() < 0.25:
                force = chance.random() < 0.3
                request: Any = commands.CancelTask(task_id, force)
                args = {"id": task_id.hex(), "force": force}
                await caller.call("cancel", request, args, _cancelled, self._timeout(chance))
            else:
                stale = chance.random() < 0.3
                request = commands.QueryStatus(task_id, 0 if stale else chance.choice(WAIT_MS))
                request = request._replace(stale=stale)
                kind, args = "stale status" if stale else "status", {"id": task_id.hex()}
                await caller.call(kind, request, args, viewed, self._timeout(chance))


class _Worker:
    """One registration of a worker."""

    def __init__(self, world: World, caller: Caller, chance: random.Random) -> None:
        self._world = world
        self._caller = caller
        self._chance = chance
        self.id = chance.randbytes(16)
        self._claims = 0
        self._unanswered: list[int] = []

    async def register(self) -> bool:
        request = commands.RegisterWorker(self.id, "w", 1, HEARTBEAT_MS)
        args = {"worker": self.id.hex()}
        call, _ = await self._caller.call("register", request, args, _nothing, TIMEOUT_SECS)
        return call.ok

    async def claim(self, timeout_secs: float) -> list[Held]:
        """Takes tasks; sometimes asks the same once more, which must change nothing."""
        chance = self._chance
        self._claims += 1
        self._unanswered.append(self._claims)
        lease = chance.choice(LEASE_MS)
        queues = list(QUEUES) if chance.random() < 0.7 else [chance.choice(QUEUES)]
        request = commands.ClaimTask(
            self.id,
            self._claims,
            self._unanswered[0],
            queues,
            max_tasks=chance.randint(1, 4),
            wait_ms=chance.choice(WAIT_MS),
            lease_ms=lease,
        )
        args = {"worker": self.id.hex(), "dead_secs": 2 * HEARTBEAT_MS / 1000 / RATE_MAX}
        call, reply = await self._caller.call("claim", request, args, _granted, timeout_secs)
        if not call.ok:
            return []
        if call.reply["grants"] and chance.random() < 0.15:
            again, _ = await self._caller.call("claim again", request, args, _granted, timeout_secs)
            if broken := repeated_claim(call, again):
                self._world.violate(f"P4: {broken}")
            if not again.ok:
                return []
        self._unanswered.remove(self._claims)
        return [
            Held(task.task_id, task.token, task.lease_ms / 1000 / RATE_MAX) for task in reply.tasks
        ]

    async def complete(self, held: Held, timeout_secs: float, *, twice: bool) -> None:
        result = f"{held.task_id.hex()} by {held.token}"
        request = commands.TaskResult(held.task_id, held.token, True, result.encode())
        args = _outcome(held, result=result)
        call, _ = await self._caller.call("complete", request, args, _state, timeout_secs)
        if call.ok and twice:
            again, _ = await self._caller.call("complete", request, args, _state, timeout_secs)
            if again.code not in ("", "LOST", "NOT_SENT") or (
                again.ok and again.reply != call.reply
            ):
                self._world.violate(
                    f"P4: {args} answered {call.reply}, repeated {again.code} {again.reply}"
                )

    async def fail(self, held: Held, timeout_secs: float) -> None:
        request = commands.TaskResult(held.task_id, held.token, False, None, "no luck")
        args = _outcome(held, backoff_secs=BACKOFF_MS / 1000 / RATE_MAX)
        await self._caller.call("fail", request, args, _state, timeout_secs)

    async def release(self, held: Held, delay_ms: int, timeout_secs: float) -> None:
        # With a delay, every other one is that of a worker which does not know the task.
        unknown = delay_ms > 0 and held.token % 2 == 0
        request = commands.Nack(held.task_id, held.token, delay_ms, unknown)
        args = _outcome(held, delay_secs=delay_ms / 1000 / RATE_MAX)
        await self._caller.call("release", request, args, _state, timeout_secs)

    async def extend(self, held: Held, timeout_secs: float) -> None:
        lease_ms = round(held.lease_secs * RATE_MAX * 1000)
        request = commands.ExtendLease(held.task_id, held.token, lease_ms)
        await self._caller.call("extend", request, _outcome(held), _nothing, timeout_secs)

    async def deregister(self, timeout_secs: float) -> None:
        args = {"worker": self.id.hex()}
        request = commands.DeregisterWorker(self.id)
        await self._caller.call("deregister", request, args, _nothing, timeout_secs)

    async def heartbeat(self, held: Held, timeout_secs: float) -> None:
        request = commands.Heartbeat(self.id, [held.token], self._claims)
        args = {"worker": self.id.hex(), "tokens": [held.token]}
        await self._caller.call("heartbeat", request, args, _beaten, timeout_secs)


# --- what is written down -------------------------------------------------------------------------


def _granted(reply: Any) -> dict[str, Any]:
    return {
        "grants": [
            {
                "id": task.task_id.hex(),
                "token": task.token,
                "lease_secs": task.lease_ms / 1000 / RATE_MAX,
                "crc": zlib.crc32(task.payload),
            }
            for task in reply.tasks
        ]
    }


def _outcome(held: Held, **more: Any) -> dict[str, Any]:
    return {"id": held.task_id.hex(), "token": held.token, **more}


def _state(reply: Any) -> dict[str, Any]:
    return {"state": TaskState(reply.state).name}


def _cancelled(reply: Any) -> dict[str, Any]:
    return {"state": TaskState(reply.state).name, "requested": reply.requested}


def _beaten(reply: Any) -> dict[str, Any]:
    return {"invalid": list(reply.invalid), "cancel": list(reply.cancel)}


def viewed(view: Any) -> dict[str, Any]:
    """What is kept of a task's status."""
    return {
        "state": TaskState(view.state).name,
        "queue": view.queue,
        "size": view.size,
        "priority": view.priority,
        "token": view.token,
        "attempt": view.attempt,
        "cancel_requested": view.cancel_requested,
        "has_result": view.has_result,
        "result": None if view.result is None else view.result.decode(),
    }


def _nothing(_: Any) -> dict[str, Any]:
    return {}
