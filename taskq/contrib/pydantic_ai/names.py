"""Names for the steps of agents, which are the same in every run of a workflow.

    support: model 1            the first request of the agent's first run
    support#2: tool 1.2 refund  the second call in the first response of its second run
    support#task3: model 1      a run in another asyncio task than the workflow's own
    support#ticket-17: model 1  a run with run_id="ticket-17"

Runs in other asyncio tasks may begin in another order each time, because an agent's callbacks can
do I/O between steps. Each stores a digest of its prompt, and finds its name again by that.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import re
from collections import Counter
from typing import TYPE_CHECKING, Any
from uuid import uuid5
from weakref import WeakKeyDictionary

from pydantic_ai import ModelMessage, ModelResponse, RunContext, UserPromptPart
from pydantic_core import to_json

from taskq.functions.context import current_task
from taskq.messages.steps import NAME_SIZE_MAX, is_name
from taskq.workflows.coroutines.branches import Until
from taskq.workflows.coroutines.conductor import conductor_for
from taskq.workflows.runs.history import OK, STEP
from taskq.workflows.runs.run import Run, workflow_run
from taskq.workflows.runs.values import Schema
from taskq.workflows.steps import constant

if TYPE_CHECKING:
    from taskq.contrib.pydantic_ai.calls import StoredCall

_LABEL_SIZE_MAX = NAME_SIZE_MAX // 2
_IN_TASK = re.compile(r"(.*)#task(\d+)")
# The label of a run, and what its step is about. A part of a large value is no step of its own.
_OF_RUN = re.compile(
    r"(.*): (model \d+(?=$| \()|(?:tool|validate|ask) \d+\.\d+(?= )|token(?= ))(?!.*, part \d+ )"
)
_CHANGED = (
    "Task %s %s: the run %r of an agent has another prompt than before, and gets the answers to "
    "the old one. If a run was added or removed, those are another run's answers. To rule that "
    "out, name the runs: agent.run(..., run_id=...)."
)

_log = logging.getLogger("taskq.worker")

Names = dict[str, list[str]]


class AgentRun:
    """Names the steps of one run of an agent. One that is known only by its place among the runs
    has the `digest` of its prompt."""

    def __init__(self, label: str, digest: str | None, steps: dict[str, Names]) -> None:
        self.label, self.digest = fitted(label, _LABEL_SIZE_MAX), digest
        self._stored = steps.get(self.label, {})
        # Whether it has waited for an external event.
        self.has_tokens = "token" in self._stored
        # What `calls.py` has read: calls by place and id, and refusals by turn.
        self.calls: dict[tuple[str, str], StoredCall] = {}
        self.refusals: dict[int, dict[str, Any] | None] = {}
        # By turn and tool, the kinds of deferred tools that are listed as functions.
        self.kinds: dict[tuple[int, str], str] = {}
        # The ids of the calls whose latest attempt a hook has answered.
        self.answered: set[str] = set()
        # Whether one of its steps has raised CancelRequested.
        self.is_cancelled = False
        # The steps that were replayed without their operations.
        self.passed: set[str] = set()
        # The notes that this run of the workflow has written.
        self.notes: set[str] = set()
        # The steps of the model's latest response, and the turn that it belongs to.
        self.response: list[str] = []
        self.turn = 0
        self.last_name = ""
        self._counts: Counter[str] = Counter()
        # Whether its operations have only had stored results; None before the first.
        self.is_replaying: bool | None = None

    def name(self, what: str) -> str:
        """A new name. A call that is made again, for example after its approval, is numbered."""
        self._counts[what] += 1
        count = self._counts[what]
        self.last_name = fitted(f"{self.label}: {what}" + ("" if count == 1 else f" ({count})"))
        return self.name(what) if self.last_name in self.passed else self.last_name

    def stored(self, what: str) -> list[str]:
        """The steps that earlier runs have stored for a request ("model 2") or a call ("tool 2.1"),
        in order."""
        return self._stored.get(what, [])


class AgentRuns:
    """The runs of agents in one run of a workflow."""

    def __init__(self, run: Run) -> None:
        self._counts: Counter[str] = Counter()
        self._runs: dict[tuple[str, str | None], AgentRun] = {}
        # By the ids that were made here; None for runs in other asyncio tasks.
        self._labels: dict[str | None, str | None] = {}
        # By agent and label, the stored runs in other asyncio tasks that have not begun again:
        # the number of the step that has their digest, and that digest.
        self._stored: dict[str, dict[str, tuple[int, str]]] = {}
        self._last_label = 0
        # By label, the digests of counted runs that have not come again; None until they are read.
        self.prompts: dict[str, str] | None = None
        # The labels of those whose steps a run with another prompt has got.
        self.displaced: set[str] = set()
        # The number of the latest stored result that an agent has got.
        self._reached = 0
        # By agent, id of the run and id of the call, the arguments that an approval is for.
        self.shown: dict[tuple[str, str | None, str], dict[str, Any]] = {}
        # By label, what `AgentRun.stored` returns.
        self._steps: dict[str, Names] = {}
        for step in sorted(run.history.steps.values(), key=lambda one: one.number):
            if step.kind == STEP and step.outcome and (found := _OF_RUN.match(step.name)):
                self._steps.setdefault(found[1], {}).setdefault(found[2], []).append(step.name)
            if (step.kind, step.outcome) == (STEP, OK) and (found := _IN_TASK.fullmatch(step.name)):
                digest = run.steps.value(step, Schema(run.codec.plain))
                self._stored.setdefault(found[1], {})[step.name] = step.number, digest
                self._last_label = max(self._last_label, int(found[2]))

    def new_id(self, run: Run, agent: str) -> str:
        """The id for a run that begins in the caller's asyncio task."""
        conductor = conductor_for(run)
        is_main = conductor is None or conductor.is_main
        label = self._numbered(agent if is_main else f"{agent}#task")
        run_id = str(uuid5(run.context.id, f"agent {run.history.generation} {label}"))
        self._labels[run_id] = label if is_main else None
        return run_id

    def _numbered(self, label: str) -> str:
        self._counts[label] += 1
        return label if self._counts[label] == 1 else f"{label}#{self._counts[label]}"

    async def begin(self, run: Run, agent: str, ctx: RunContext[Any]) -> AgentRun:
        """Gives a run its name."""
        digest = None
        if label := self._labels.get(ctx.run_id):
            digest = _digest_of(agent, ctx)
        elif ctx.run_id in self._labels:
            label = await self._find(run, agent, _digest_of(agent, ctx))
        else:  # the mark keeps it from the names that are made here
            is_taken = re.fullmatch(r"(task)?\d+", ctx.run_id or "")
            label = self._numbered(f"{agent}#{'id ' if is_taken else ''}{ctx.run_id}")
        self._runs[agent, ctx.run_id] = own = AgentRun(label, digest, self._steps)
        return own

    async def _find(self, run: Run, agent: str, digest: str) -> str:
        agent = fitted(agent, _LABEL_SIZE_MAX)
        stored, reached = self._stored.get(agent, {}), self._reached
        label = next((label for label, one in stored.items() if one[1] == digest), None)
        if label is None and any(number > reached for number, _ in stored.values()):
            # A run that no other task comes for is this one, and its prompt has changed.
            conductor = conductor_for(run)
            assert conductor is not None
            await conductor.wait(Until())
            label = next((label for label, one in stored.items() if one[0] > reached), None)
            if label is not None:
                warn_of_change(run, label)
        if label is None:
            self._last_label += 1
            label = f"{agent}#task{self._last_label}"
        stored.pop(label, None)
        constant(run, label, str, lambda: digest)
        return label

    def of(self, agent: str, ctx: RunContext[Any]) -> AgentRun:
        """A run that has begun."""
        return self._runs[agent, ctx.run_id]

    def reach(self, number: int) -> None:
        """An agent has got the stored result with this number."""
        self._reached = max(self._reached, number)


_by_run: WeakKeyDictionary[Run, AgentRuns] = WeakKeyDictionary()


def agent_runs() -> tuple[Run, AgentRuns]:
    """The run of the caller's workflow, and its agents."""
    run = workflow_run("TaskqDurability")
    if (conductor := conductor_for(run)) and conductor.loop is not asyncio.get_running_loop():
        text = "A durable agent cannot run in another thread than its workflow; await agent.run()"
        raise run.final(RuntimeError(text))
    if run not in _by_run:
        _by_run[run] = AgentRuns(run)
    return run, _by_run[run]


def warn_of_change(run: Run, label: str) -> None:
    """A run gets the steps that one with another prompt has stored."""
    _log.warning(_CHANGED, run.context.name, run.context.id, label)
    run.steps.doubt = (
        f"The run {label!r} of an agent has another prompt. If a run was added or removed, it "
        "would get another run's answers. Name the runs: agent.run(..., run_id=...)."
    )


def _digest_of(agent: str, ctx: RunContext[Any]) -> str:
    parts = (part for message in reversed(ctx.messages) for part in message.parts)
    before = next((part.content for part in parts if isinstance(part, UserPromptPart)), None)
    data = to_json([agent, ctx.prompt, len(ctx.messages), before], bytes_mode="hex", fallback=repr)
    return hashlib.sha256(data).hexdigest()[:16]


def last_response(messages: list[ModelMessage]) -> ModelResponse | None:
    """The latest response among the messages."""
    return next((one for one in reversed(messages) if isinstance(one, ModelResponse)), None)


def place_of(ctx: RunContext[Any], call_id: str | None) -> str:
    """Where in a run something happens: "2" in its second turn, "2.1" in a tool call of that."""
    if call_id is None:
        return str(ctx.run_step)
    last = last_response(ctx.messages)
    ids = [] if last is None else [call.tool_call_id for call in last.tool_calls]
    return f"{ctx.run_step}.{ids.index(call_id) + 1 if call_id in ids else call_id}"


def signal_name(subject: str) -> str:
    """Inside a step: a name that no other step gets, not even this one after a redrive. So a signal
    answers only what its sender has seen."""
    return f"{re.sub(r'[^A-Za-z0-9_]', '_', subject)[:100]}-{current_task().step_key[:8]}"


def fitted(name: str, size_max: int = NAME_SIZE_MAX) -> str:
    """The text, or a valid name that stands for it."""
    if len(name) <= size_max and is_name(name):
        return name
    digest = hashlib.sha256(name.encode(errors="backslashreplace")).hexdigest()[:12]
    return "".join(filter(str.isprintable, name))[: size_max - 13] + f" {digest}"
