"""Records what the runs of each workflow have observed and done, and checks that they agree."""

import json
import zlib
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from chaos.workflows.programs import Block, Event
from taskq.commands import TaskResult
from taskq.messages.steps import StepPage, Wait


@dataclass(eq=False)
class RunLog:
    """One run. `seen_before`: the signals that the task read before its restart. `endless_waits`:
    those without a time-out that the run has begun. `failed_children`: the children and gathers
    whose errors it has received. `report`: the command with which it ends."""

    task_id: bytes
    token: int
    name: str
    label: str
    block: Block
    seen_before: list[str]
    generation: int = 0
    seen: list[str] = field(default_factory=list)
    trace: list[Event] = field(default_factory=list)
    endless_waits: list[str] = field(default_factory=list)
    failed_children: set[str] = field(default_factory=set)
    report: Any = None

    def __str__(self) -> str:
        return f"run {self.token} of {self.name} {self.label}"

    @property
    def summary(self) -> str:
        """Tells its trace from others."""
        return f"{zlib.crc32(json.dumps(self.trace).encode()):08x}"

    @property
    def has_ended_task(self) -> bool:
        """Whether it has reported an end after which no run follows."""
        if isinstance(self.report, TaskResult):
            return self.report.ok or not self.report.retry
        return isinstance(self.report, Wait) and self.report.cancelled

    @property
    def needs_signal(self) -> bool:
        """Whether it has ended in a wait that only a signal or a cancel ends."""
        return bool(set(self.endless_waits) - {name for name, _ in self.trace})


class Account:
    """`violate` is told each broken promise, and `note` each thing that happens."""

    def __init__(self, violate: Callable[[str], None], note: Callable[[str], None]) -> None:
        self.violate, self.note = violate, note
        self.runs: dict[int, RunLog] = {}  # by token
        self.calls: Counter[tuple[bytes, str]] = Counter()  # of the functions of steps
        # By task and generation: the longest trace after which something had an effect.
        self._traces: dict[tuple[bytes, int], list[Event]] = {}
        # By task, generation and step: its key, and the token under which it was stored.
        self._keys: dict[tuple[bytes, int, str], str] = {}
        self._stored_by: dict[tuple[bytes, int, str], int] = {}
        # By task, and the number at which the step was made.
        self._results: dict[tuple[bytes, int], tuple[Any, ...]] = {}

    def step_runs(self, run: RunLog, name: str, key: str) -> int:
        """The function of a step is called. Returns for which time."""
        self.takes_effect(run)
        step = run.task_id, run.generation, name
        if self._stored_by.get(step, run.token + 1) <= run.token:
            self.violate(f"twice: {run} calls {name}, whose result is stored")
        if self._keys.setdefault(step, key) != key:
            self.violate(f"key: {run} has another key for {name}")
        self.calls[run.task_id, name] += 1
        return self.calls[run.task_id, name]

    def stored(self, run: RunLog, name: str) -> None:
        """The result of a step was acknowledged."""
        self._stored_by.setdefault((run.task_id, run.generation, name), run.token)

    def takes_effect(self, run: RunLog) -> None:
        """Every later run must see what this one has seen so far, in the same order."""
        known = self._traces.setdefault((run.task_id, run.generation), [])
        for event, earlier in zip(run.trace, known, strict=False):
            if event != earlier:
                self.violate(f"replay: {run} has {event} where another run had {earlier}")
                return
        known += run.trace[len(known) :]

    def read(self, task_id: bytes, page: StepPage) -> None:
        """No step changes its result."""
        for step in page.steps:
            result = step.name, step.number, step.outcome, step.value, step.child_id
            if step.number and self._results.setdefault((task_id, step.made), result) != result:
                self.violate(f"changed: {result} was {self._results[task_id, step.made]}")
