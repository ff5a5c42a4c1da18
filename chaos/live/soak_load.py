"""The soak test's main workload, which submits tasks at a fixed rate and completes them at once.

A full history of calls would not fit into memory. Producers and workers therefore each record one
byte per task, which is enough to detect lost and duplicated tasks.
"""

import asyncio
import struct
import time
from collections import Counter
from dataclasses import dataclass, field

from chaos.live.actors import check
from chaos.live.probe import QUEUE as PROBES
from chaos.live.repeats import ClaimWatch
from taskq import AsyncClient, AsyncWorkerSession, ClaimedTask, OutcomeUnknown, TaskqError
from taskq.client.identifier import new_task_id
from taskq.client.worker_session import completed
from taskq.commands import SubmitTask
from taskq.results import TaskState

QUEUE = "soak"
PAYLOAD_SIZE = 100
_NUMBER = struct.Struct(">Q")
# Submits go out in bursts so far apart.
BURST_SECS = 0.01
# While there is no service, requests wait; no more than this, the rest of the rate is left out.
OPEN_COUNT_MAX = 20_000
# The peak: as fast as they are done, so many tasks on their way. A cluster in which nothing is
# removed yet is faster: it is measured when records leave as they come, after one and a half times
# the window in which removed ids are known (SETTINGS in `chaos.live.soak`). And it is measured
# with a backlog, which every outage leaves: tasks that end before they are written to the state's
# database go twice as fast, so at half of that rate a backlog would never shrink.
PEAK_COUNT = 100_000
PEAK_START_SECS, PEAK_SECS = 90.0, 30.0
# The other workloads run for this long before the peak is measured with them.
OTHERS_START_SECS = 15.0
# Enough that tasks wait for the cluster, not for workers: what a fault left waiting is done soon.
WORKERS_COUNT = 48
CLAIM_COUNT = 10
WAIT_SECS = 1.0
LEASE_SECS = 10.0
TIMEOUT_SECS = 60.0
# Tasks in one of these will end.
MOVING = ("ready", "scheduled", "retrying", "leased")


@dataclass
class Account:
    """What was heard of each task, by its number. `left_out`: not submitted, as too many requests
    were open; `refused`: submits by the code of their refusal; `foreign`: probes that were done;
    `others`: tasks of workflows, which have their own check."""

    acknowledged: bytearray = field(default_factory=bytearray)
    completions: bytearray = field(default_factory=bytearray)
    maybe: bytearray = field(default_factory=bytearray)
    unknown: int = 0
    refused: Counter[str] = field(default_factory=Counter)
    left_out: int = 0
    foreign: int = 0
    foreign_maybe: int = 0
    others: int = 0
    others_completed: int = 0

    def new(self) -> int:
        """The number of one more task."""
        for one in (self.acknowledged, self.completions, self.maybe):
            one.append(0)
        return len(self.acknowledged) - 1

    def broken(self, totals: dict[str, int], states: dict[str, int], probes: int) -> list[str]:
        """What does not fit together, in sentences; nothing moves any more. `totals`, `states`: of
        the statistics at the end; `probes`: acknowledged ones."""
        found = []
        if lost := self.lost(states):
            found.append(f"lost: {lost} acknowledged tasks were never completed, and are not there")
        if doubled := self.doubled():
            found.append(f"doubled: {doubled} tasks were completed under two tokens")
        sure = self.acknowledged.count(1) + probes + self.others
        if not sure <= totals["submitted"] <= sure + self.unknown:
            told = f"{totals['submitted']} were counted, {sure} acknowledged, {self.unknown}"
            found.append(f"submitted: {told} unknown")
        done = self.done() + self.foreign + self.others_completed
        most = done + self.maybe.count(1) + self.foreign_maybe
        if not done <= totals["completed"] <= most:
            told = f"{totals['completed']} were counted, {done} to {most} heard of"
            found.append(f"completed: {told}")
        if totals["submitted"] != sum(states.values()) + totals["removed"]:
            found.append(f"sums: {totals} and {states}")
        return found

    def done(self) -> int:
        """Tasks with an accepted completion."""
        return len(self.completions) - self.completions.count(0)

    def doubled(self) -> int:
        """Tasks that were completed more than once."""
        return self.done() - self.completions.count(1)

    def lost(self, states: dict[str, int]) -> int:
        """Acknowledged tasks without a completion, but for those that may have been completed, and
        as many as are there to be done or looked at."""
        each = zip(self.acknowledged, self.completions, self.maybe, strict=True)
        missing = sum(1 for sure, done, maybe in each if sure and not done and not maybe)
        return max(0, missing - states["dead"] - sum(states[one] for one in MOVING))


class SoakLoad:
    """`rate` tasks per second against `urls`, between `start` and `stop`; None: as many as are
    done, with PEAK_COUNT of them on their way."""

    def __init__(self, urls: list[str]) -> None:
        self.rate: float | None = None
        clients = [AsyncClient(url, timeout=TIMEOUT_SECS, name="soak") for url in urls]
        self._producer, *self._others = clients
        self._open = 0
        self._submitting = True
        self._working = True
        self._tasks: list[asyncio.Task[None]] = []
        self.account = Account()
        self.claims = ClaimWatch()
        # (when, how long it took) of one submit in a hundred.
        self.latencies: list[tuple[float, float]] = []

    def start(self) -> None:
        """Begins at once."""
        self._tasks = [asyncio.create_task(self._submit())]
        for place in range(WORKERS_COUNT):
            client = self._others[place % len(self._others)]
            self._tasks.append(asyncio.create_task(self._work(client)))

    def check(self) -> None:
        """Raises AssertionError where an actor ended before its time."""
        check(self._tasks)

    def stop_submitting(self) -> None:
        """Submits no more tasks. The workers continue."""
        self._submitting = False

    async def drain(self, timeout_secs: float) -> None:
        """Submits no more, and waits until all that there is was done. Raises TimeoutError."""
        self.stop_submitting()
        try:
            async with asyncio.timeout(timeout_secs):
                await self._all_done()
        except TimeoutError:
            text = f"{timeout_secs:.0f} s after the last submit there is still something to do"
            raise TimeoutError(text) from None

    async def _all_done(self) -> None:
        await self._tasks[0]
        while True:
            stats = await self._producer.stats()
            if not self._open and not sum(stats.states[state] for state in MOVING):
                return
            await asyncio.sleep(0.5)

    async def stop(self) -> None:
        """Ends the workers; raises what one of them raised."""
        self._submitting = self._working = False
        await asyncio.gather(*self._tasks)
        for client in (self._producer, *self._others):
            await client.close()

    async def peak(self, warm_up_secs: float) -> float:
        """Tasks per second that are submitted, claimed and completed when nothing fails."""
        await asyncio.sleep(warm_up_secs)
        begun, before = time.monotonic(), self.account.done()
        await asyncio.sleep(PEAK_SECS)
        return (self.account.done() - before) / (time.monotonic() - begun)

    async def catch_up(self, timeout_secs: float) -> None:
        """Waits until the backlog that `peak` has left is done, while submits go on at the rate.
        Raises TimeoutError.

        On a slow machine that backlog equals an outage of 40 s. Restarts and snapshots would take
        the processor time that it needs, and it would grow for the rest of the run.
        """
        limit = time.monotonic() + timeout_secs
        while (count := self._unfinished_count()) > (self.rate or 0):
            if time.monotonic() > limit:
                raise TimeoutError(f"{count:,} tasks still wait, before the first fault")
            await asyncio.sleep(0.5)

    def _unfinished_count(self) -> int:
        return len(self.account.completions) - self.account.done()

    async def _submit(self) -> None:
        due = time.monotonic()
        owed = 0.0
        while self._submitting:
            await asyncio.sleep(max(0.0, due - time.monotonic()))
            # A burst that is late brings what has become due since.
            bursts = 1 + max(0, int((time.monotonic() - due) / BURST_SECS))
            due += bursts * BURST_SECS
            if self.rate is None:
                count = room = max(0, PEAK_COUNT - self._unfinished_count())
            else:
                owed += self.rate * bursts * BURST_SECS
                count = int(owed)
                owed -= count
                room = max(0, OPEN_COUNT_MAX - self._open)
            self.account.left_out += max(0, count - room)
            self.claims.note_submits(len(self.account.acknowledged), time.monotonic())
            for _ in range(min(count, room)):
                self._one()

    def _one(self) -> None:
        number = self.account.new()
        payload = _NUMBER.pack(number).ljust(PAYLOAD_SIZE, b".")
        begun = time.monotonic()
        self._open += 1
        # The leader holds back the submits of a mere producer while there is a backlog. The peak
        # needs that backlog, so its tasks come over a connection of the workers.
        client = self._others[0] if self.rate is None else self._producer
        future = client.send(SubmitTask(new_task_id(), QUEUE, "", payload))

        def answered(done: asyncio.Future[object]) -> None:
            self._open -= 1
            error = None if done.cancelled() else done.exception()
            if error is None and not done.cancelled():
                self.account.acknowledged[number] = 1
                if number % 100 == 0:
                    self.latencies.append((begun, time.monotonic() - begun))
            elif isinstance(error, OutcomeUnknown):
                self.account.unknown += 1
            else:
                code = getattr(error, "code", type(error).__name__)
                self.account.refused[str(code)] += 1

        future.add_done_callback(answered)

    async def _work(self, client: AsyncClient) -> None:
        session = client.worker(heartbeat_interval=LEASE_SECS)
        await session.register()
        while self._working:
            try:
                asked_at = time.monotonic()
                tasks = await session.claim(
                    [QUEUE, PROBES], CLAIM_COUNT, wait=WAIT_SECS, lease=LEASE_SECS
                )
                await self._complete(session, tasks, asked_at)
            except TaskqError:
                # What was claimed comes again when its lease has run out.
                await asyncio.sleep(BURST_SECS)

    async def _complete(
        self, session: AsyncWorkerSession, tasks: list[ClaimedTask], asked_at: float
    ) -> None:
        if not tasks:
            return
        for task in tasks:
            if task.attempt > 1 and task.queue == QUEUE:
                (number,) = _NUMBER.unpack_from(task.payload)
                self.claims.note_repeat(number, time.monotonic())
        outcomes = [completed(task) for task in tasks]
        for task, reply in zip(tasks, await session.complete_many(outcomes), strict=True):
            accepted = reply == TaskState.COMPLETED
            maybe = isinstance(reply, OutcomeUnknown)
            if task.queue == PROBES:
                self.account.foreign += accepted
                self.account.foreign_maybe += maybe
                continue
            (number,) = _NUMBER.unpack_from(task.payload)
            self.account.completions[number] += accepted
            self.account.maybe[number] |= maybe
            if not accepted:
                self.claims.note_unfinished(number, asked_at)
