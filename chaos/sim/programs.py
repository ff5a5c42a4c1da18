"""Runs the real client library and the real worker in virtual time.

A simulated user submits tasks, and waits for them with calls that may last for weeks. Workers that
give up are restarted. Only the task functions are fake: they merely take time.
"""

import asyncio
import logging
import random
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from chaos.sim.clocks import WALL_START_SECS
from chaos.sim.tasks import QUEUES
from chaos.sim.world import World
from taskq.client import AsyncClient
from taskq.client.leases.heartbeats import WorkerLost
from taskq.client.leases.link import SessionLink
from taskq.client.network import dial
from taskq.client.network.names import Names, Place
from taskq.commands import QueryStatus, SubmitTask
from taskq.errors import ConnectionFailed, OutcomeUnknown, TaskqError
from taskq.functions.failure import Stack
from taskq.functions.function import Ended
from taskq.results import TaskState, TaskView
from taskq.worker import worker as worker_module
from taskq.worker.executors.blocked_runs import BlockedRuns
from taskq.worker.executors.executor import CANCELLED, Runs, TaskRun
from taskq.worker.worker import Worker

QUEUE = QUEUES[0]
FAILING = "fails"  # tasks of this name always fail, and are dead letters at once
HOUR, DAY = 3_600.0, 86_400.0
# A person does something about so often.
PERSON_SECS = 12.0
# A caller that waits so long has no deadline to speak of.
TIMEOUT_SECS = 60 * DAY
RESTART_SECS = 5.0
CONCURRENCY = 2


@dataclass
class Errand:
    """A task that a person wants done. Times: true seconds of the run; `date`: when it may start,
    0 at once; `starts`: when workers began with it."""

    id: bytes
    name: str
    submitted: float
    date: float
    acknowledged: bool = False
    starts: list[float] = field(default_factory=list)


class Errands(dict[bytes, Errand]):
    """All tasks of a run, by id."""


class Hands:
    """Runs tasks by letting time pass. An `Executor`."""

    def __init__(self, world: World, chance: random.Random, errands: Errands) -> None:
        self._world = world
        self._chance = chance
        self._errands = errands
        self._running: dict[int, asyncio.TimerHandle] = {}
        self.blocked = BlockedRuns(CONCURRENCY, lambda *_: None, lambda: False)

    async def start(self, runs: Runs) -> None:
        self._runs = runs
        self._loop = asyncio.get_running_loop()

    def run(self, run: TaskRun) -> None:
        task = run.task
        self._errands[task.task_id].starts.append(self._world.now)
        ended = Ended(True, b"done") if task.name != FAILING else Ended(False, None, "no", False)
        secs = self._chance.uniform(0.05, 2.0)
        self._running[task.token] = self._loop.call_later(secs, self._end, task.token, ended)

    def _end(self, token: int, ended: Ended) -> None:
        if self._running.pop(token, None) is not None:
            self._runs.run_ended(token, ended)

    async def add_slot(self) -> None:
        """No run waits here."""

    def claimable(self) -> int:
        return CONCURRENCY - len(self._running)

    def has_overdue(self) -> bool:
        return False

    def give_back(self) -> None:
        """Nothing waits here."""

    def stop(self, token: int, reason: str = "") -> None:
        self._end(token, CANCELLED)

    def stacks(self, token: int) -> list[Stack]:
        return []

    def kill_programs(self, token: int) -> None:
        """No run starts a program here."""

    def kill(self) -> None:
        for token in list(self._running):
            self.stop(token)

    async def close(self) -> None:
        self.kill()

    def child_pids(self) -> list[int]:
        return []


class Programs:
    """All programs of a run. `answered`: when the waiting caller last got an answer."""

    def __init__(self, world: World, url: str, workers: int) -> None:
        self._world = world
        self._url = url
        self._workers = workers
        self._client: AsyncClient | None = None
        self.errands = Errands()
        self.answered = 0.0
        self.tasks: list[asyncio.Task[None]] = []

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        """Starts them all, on `loop`, which runs now."""
        lives = [self._person(), self._waiter()]
        lives += [self._worker(number) for number in range(1, self._workers + 1)]
        for life in lives:
            task = loop.create_task(life)
            task.add_done_callback(self._ended)
            self.tasks.append(task)

    def _ended(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled():
            self._world.violate(f"a program ended: {task.exception()!r}")

    def stop(self) -> None:
        """Ctrl-C for all of them."""
        for task in self.tasks:
            task.cancel()

    # --- a person ---------------------------------------------------------------------------------

    async def _person(self) -> None:
        chance = self._world.generator("person")
        client = AsyncClient(self._url, name="person")
        while True:
            await asyncio.sleep(chance.uniform(0, 2 * PERSON_SECS))
            errand = self._new(chance)
            date_ms = round((WALL_START_SECS + errand.date) * 1000) if errand.date else None
            retries = 0 if errand.name == FAILING else 3
            task = SubmitTask(
                errand.id, QUEUE, errand.name, b"", run_at_wall_ms=date_ms, max_retries=retries
            )
            while not errand.acknowledged:
                try:
                    await client.call(task)
                    errand.acknowledged = True
                    self._world.note("errand")
                except (ConnectionFailed, OutcomeUnknown) as error:
                    self._world.note("errand repeated", "", str(error)[:100])
                    await asyncio.sleep(chance.uniform(1, 60))

    def _new(self, chance: random.Random) -> Errand:
        now, drawn = self._world.now, chance.random()
        name, date = "works", 0.0
        if drawn < 0.15:
            name = FAILING
        elif drawn < 0.65:
            far = chance.choice((MINUTES, HOURS, DAYS, WEEKS))
            date = now + chance.uniform(*far)
        errand = Errand(chance.randbytes(16), name, now, date)
        self.errands[errand.id] = errand
        return errand

    async def _waiter(self) -> None:
        """Asks, and waits for the answer as long as it takes."""
        chance = self._world.generator("waiter")
        client = AsyncClient(self._url, name="waiter", timeout=TIMEOUT_SECS)
        while True:
            await asyncio.sleep(chance.uniform(0, 10))
            known = [one for one in self.errands.values() if one.acknowledged]
            if known:
                try:
                    await client.call(QueryStatus(chance.choice(known).id))
                except TaskqError as error:  # it was kept long enough
                    self._world.note("waiter refused", "", str(error)[:100])
                self.answered = self._world.now

    # --- workers ----------------------------------------------------------------------------------

    async def _worker(self, number: int) -> None:
        """Starts it again whenever it has given up, as a service manager does."""
        chance = self._world.generator("worker", number)
        while True:
            name = f"worker-{number}"
            link = SessionLink(AsyncClient(self._url, name=name), name, CONCURRENCY, 15.0, None)
            link.session.worker_id = chance.randbytes(16)
            # `Hands` replaces a process pool, because a worker that runs tasks in its own process
            # also watches them for hangs.
            worker = Worker(self._url, _nothing, QUEUE, name=name, executor="process", link=link)
            worker._executor = Hands(self._world, chance, self.errands)
            try:
                await worker.serve()
            except WorkerLost as error:
                self._world.note("worker gave up", name, str(error))
            await asyncio.sleep(RESTART_SECS)


MINUTES, HOURS, DAYS, WEEKS = (60.0, HOUR), (HOUR, DAY), (DAY, 7 * DAY), (7 * DAY, 60 * DAY)


def _nothing() -> None:
    """Is never called: `Hands` pretends."""


def is_kept(view: Any) -> bool:
    """Whether a task is known."""
    return isinstance(view, TaskView)


def has_ended(view: TaskView) -> bool:
    """Whether nothing more becomes of the task."""
    return TaskState(view.state) in (TaskState.COMPLETED, TaskState.DEAD)


class _Idle:
    """In the place of `Usage`: what the simulation itself uses differs from run to run."""

    def sample(self, _: Any) -> tuple[int, int]:
        return 0, 0


async def _look_up(host: str, port: int) -> list[Place]:
    """Names of hosts are names of machines."""
    return [(socket.AF_INET, (host, port))]


class _IntoTrace(logging.Handler):
    """What the library logs is part of what happened."""

    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        self._world.tell(f"log {record.levelname.lower()}", "", record.getMessage())


@contextmanager
def library(world: World) -> Iterator[None]:
    """While it lasts, the client library draws from the seed and logs into the trace."""
    log = logging.getLogger("taskq")
    ours = [(vars(worker_module), "Usage", _Idle), (vars(dial), "Names", lambda: Names(_look_up))]
    replaced = [(place, name, place[name]) for place, name, _ in ours]
    handler, propagate, drawn = _IntoTrace(world), log.propagate, random.getstate()
    for place, name, pretended in ours:
        place[name] = pretended
    random.seed(f"{world.seed}/library")
    log.addHandler(handler)
    log.propagate = False
    try:
        yield
    finally:
        log.removeHandler(handler)
        log.propagate = propagate
        random.setstate(drawn)
        for place, name, real in replaced:
            place[name] = real
