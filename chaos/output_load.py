"""A workload in which tasks write output, and readers verify it.

The tasks repeat writes, fail, give up and disappear. The result of a task or step identifies the
run that completed it, and the number of pieces that this run wrote. A reader that discards earlier
pieces at each `Again` must end up with exactly those pieces. After a `Gap`, pieces may be missing,
but none may come from another run.

Both the simulator and the live experiments run this workload.
"""

import asyncio
import itertools
import random
from collections import defaultdict
from collections.abc import Callable

from chaos.workflows.worker import Ask, told
from taskq import Again, Gap, Piece
from taskq.client.output import Follower
from taskq.commands import ClaimTask, DeregisterWorker, Nack, QueryStatus, SubmitTask, TaskResult
from taskq.errors import NotFound
from taskq.messages.output import Part, Write, WriteOutput
from taskq.messages.steps import LoadSteps, PutSteps, ReadSteps, StepResult

QUEUE = "output"
STEPS = ("draft", "review")
LEASE_MS, WAIT_MS = 3_000, 500
# The mean pauses between two tasks of a reader, and between two writes.
SUBMIT_SECS, WRITE_SECS = 1.5, 0.1
# A reader falls behind for so long.
NAP_SECS, NAP_CHANCE = 1.5, 0.15


class OutputLoad:
    """Any number of `read` and `work` run side by side, each with its own client. After `stop` they
    end once all tasks have ended. Unless tasks `are_kept`, retention may remove them early."""

    def __init__(
        self, violate: Callable[[str], None], note: Callable[[str], None], *, are_kept: bool = True
    ) -> None:
        self._violate, self._note, self._are_kept = violate, note, are_kept
        self._goes_on = True
        self.unfinished: list[bytes] = []
        self.tokens: list[int] = []

    def stop(self) -> None:
        """Nothing new is begun."""
        self._goes_on = False

    async def read(self, ask: Ask, chance: random.Random) -> None:
        """Submits one task after the other, follows it, and judges what it has read."""
        while self._goes_on:
            task_id, name = chance.randbytes(16), chance.choice(("plain", "steps"))
            self.unfinished.append(task_id)
            try:
                await told(ask, SubmitTask(task_id, QUEUE, name, max_retries=100, backoff_ms=1))
                await self._judge(ask, task_id, *await self._follow(ask, chance, task_id))
            except NotFound:
                if self._are_kept:
                    raise
            self.unfinished.remove(task_id)
            await asyncio.sleep(chance.uniform(0, 2 * SUBMIT_SECS))

    async def _follow(
        self, ask: Ask, chance: random.Random, task_id: bytes
    ) -> tuple[dict[str, list[str]], bool]:
        """The pieces by step, and whether there was a gap."""
        follower, number, has_gap = Follower(task_id), 0, False
        pieces: defaultdict[str, list[str]] = defaultdict(list)
        while not follower.is_over:
            for item in follower.take(await told(ask, follower.request(WAIT_MS))):
                assert isinstance(item, Piece | Again | Gap)
                self._note(f"output {type(item).__name__.lower()}")
                has_gap |= isinstance(item, Gap)
                if isinstance(item, Piece):
                    if item.number <= number or (item.number > number + 1 and not has_gap):
                        self._violate(f"output: piece {item.number} follows {number}")
                    pieces[item.step or ""].append(item)
                elif isinstance(item, Again):
                    pieces[item.step or ""] = []
                number = item.number
            if chance.random() < NAP_CHANCE:
                await asyncio.sleep(NAP_SECS)
                follower = Follower(task_id, follower.cursor)
        return pieces, has_gap

    async def _judge(
        self, ask: Ask, task_id: bytes, pieces: dict[str, list[str]], has_gap: bool
    ) -> None:
        ends = {one.name: one.value for one in (await told(ask, ReadSteps(task_id))).steps}
        if result := (await told(ask, QueryStatus(task_id))).result:
            ends[""] = result
        for step, end in ends.items():
            token, count = map(int, end.split())
            written, read = [_piece(token, step, one) for one in range(count)], pieces[step]
            if read != ([one for one in written if one in read] if has_gap else written):
                self._violate(f"output: run {token} wrote {count} pieces, but a reader has {read}")
            self._note("output compared")

    async def work(self, ask: Ask, chance: random.Random) -> None:
        """A worker."""
        worker = chance.randbytes(16)
        for number in itertools.count(1):
            if not (self._goes_on or self.unfinished):
                break
            claim = ClaimTask(worker, number, number, [QUEUE], 1, WAIT_MS, LEASE_MS)
            for task in (await told(ask, claim)).tasks:
                self.tokens.append(task.token)
                await _Run(ask, chance, task.task_id, task.token).go(task.name != "plain")
        await ask(DeregisterWorker(worker))


class _Run:
    """One run. Once it has lost its lease, the cluster refuses all that it sends."""

    def __init__(self, ask: Ask, chance: random.Random, task_id: bytes, token: int) -> None:
        self._ask, self._chance, self._run = ask, chance, (task_id, token)
        self._writes: list[Write] = []

    async def go(self, has_steps: bool) -> None:
        ask, chance, token = self._ask, self._chance, self._run[1]
        steps = [""]
        if has_steps:
            page = await ask(LoadSteps(*self._run))
            if isinstance(page, Exception):
                return
            steps = [one for one in STEPS if one not in [step.name for step in page.steps]]
        counts = dict.fromkeys(steps, 0)
        while steps:  # they run side by side
            step, drawn = chance.choice(steps), chance.random()
            if drawn < 0.03:
                return
            if drawn < 0.12:
                await ask(chance.choice((Nack(*self._run), TaskResult(*self._run, False))))
                return
            if drawn < 0.3:
                steps.remove(step)
                if step:
                    end = StepResult(step, value=b"%d %d" % (token, counts[step]))
                    await ask(PutSteps(*self._run, [end]))
            else:
                first, counts[step] = counts[step], counts[step] + chance.randint(1, 8)
                await self._write(step, range(first, counts[step]))
        result = None if has_steps else b"%d %d" % (token, counts[""])
        await ask(TaskResult(*self._run, True, result))

    async def _write(self, step: str, numbers: range) -> None:
        pieces = [_piece(self._run[1], step, one).encode() for one in numbers]
        self._writes.append(Write(*self._run, len(self._writes) + 1, [Part(step, pieces)]))
        await self._ask(WriteOutput(self._writes[-1:]))
        if self._chance.random() < 0.2:
            await self._ask(WriteOutput([self._chance.choice(self._writes)]))
        await asyncio.sleep(self._chance.uniform(0, 2 * WRITE_SECS))


def _piece(token: int, step: str, number: int) -> str:
    return f"{token} {step} {number}"
