"""Gives deterministic names to the workflow steps of Pydantic AI agents.

A workflow stores the result of each step under the step's name. When the workflow resumes, it
replays its code and looks the results up, so the names must be the same each time.

An agent run is one call of `agent.run()`. A turn is one model request and the tool calls in its
response. A step's name consists of the agent run's label and the operation:

    support: model 1            the first request of the agent's first run
    support#2: tool 1.2 refund  the second tool call in turn 1 of the agent's second run
    support#task3: model 1      a request of a concurrent run
    support#ticket-17: model 1  a request of the run with run_id="ticket-17"

A concurrent run is an agent run outside the workflow's main asyncio task. Concurrent runs may start
in a different order in each replay, because an agent's callbacks can do I/O between steps. Each of
them therefore stores a digest of its prompt, and uses the digest to find its label again.

A variable named `run` is the current execution of the workflow, not an agent run.
"""

import asyncio
import hashlib
import logging
import re
from collections import Counter
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import uuid5
from weakref import WeakKeyDictionary

from pydantic_ai import ModelMessage, ModelResponse, RunContext, UserPromptPart
from pydantic_core import to_json

from taskq.functions.context import current_task
from taskq.messages.steps import NAME_SIZE_MAX, is_name
from taskq.workflows.coroutines.branches import Until
from taskq.workflows.coroutines.conductor import conductor_for
from taskq.workflows.runs.records.history import OK, STEP
from taskq.workflows.runs.records.values import Schema
from taskq.workflows.runs.run import Run, workflow_run
from taskq.workflows.steps import constant

if TYPE_CHECKING:
    from taskq.contrib.pydantic_ai.calls import StoredCall

# A label may use half of a step name, which leaves space for the operation.
_LABEL_SIZE_MAX = NAME_SIZE_MAX // 2
# Matches the label of a concurrent run. The groups are the agent's name and the run's number.
_CONCURRENT_LABEL = re.compile(r"(.*)#task(\d+)")
# Matches the name of an agent's step. The groups are the label and the operation.
_AGENT_STEP = re.compile(
    r"(.*): ("
    r"model \d+(?=$| \()"  # a model request
    r"|(?:tool|validate|ask) \d+\.\d+(?= )"  # a step of a tool call
    r"|token(?= )"  # a wait for an external event
    r")(?!.*, part \d+ )"  # but not an extra step that holds part of a large value
)
_CHANGED = (
    "Task %s %s: the run %r of an agent has another prompt than before, and gets the answers to "
    "the old one. If a run was added or removed, those are another run's answers. To rule that "
    "out, name the runs: agent.run(..., run_id=...)."
)

_log = logging.getLogger("taskq.worker")

# Maps an operation, such as "tool 2.1", to the names of its stored steps.
StepNames = dict[str, list[str]]


class _StoredPrompt(NamedTuple):
    """The prompt digest of a concurrent run, and the number of the step that stores it."""

    step_number: int
    digest: str


class AgentRun:
    """Names the steps of one agent run, and holds the state that is needed to replay it.

    - `label`: the prefix of the step names.
    - `digest`: the digest of the prompt. It is set only if the run is identified by its position
      among the workflow's agent runs.
    - `steps`: the stored steps of all agent runs, by label.
    """

    def __init__(self, label: str, digest: str | None, steps: dict[str, StepNames]) -> None:
        self.label = valid_name(label, _LABEL_SIZE_MAX)
        self.digest = digest
        self._stored = steps.get(self.label, {})
        # Whether the stored steps include a wait for an external event.
        self.has_external_waits = "token" in self._stored
        # A cache for `calls.py`. It holds each tool call's history, by position ("2.1") and call
        # id.
        self.calls: dict[tuple[str, str], StoredCall] = {}
        # A cache for `calls.py`, with the failed calls of each turn.
        self.refusals: dict[int, dict[str, Any] | None] = {}
        # During a replay, `replay.py` may change the kind of a tool, for example from "unapproved"
        # to "function". These are the original kinds, by turn and tool name.
        self.original_tool_kinds: dict[tuple[int, str], str] = {}
        # The ids of the calls whose latest result came from a hook instead of the tool.
        self.answered_by_hook: set[str] = set()
        # Whether a step has raised `CancelRequested`.
        self.is_cancelled = False
        # The steps that `backend.replay_step` has already replayed. The method `name` skips them.
        self.replayed_directly: set[str] = set()
        # The names of the extra history records that `steps.write_note` has stored in this
        # execution.
        self.notes: set[str] = set()
        # The steps that produced the model's latest response.
        self.response_steps: list[str] = []
        # The turn of that response.
        self.turn = 0
        # The step name that the method `name` returned most recently.
        self.last_name = ""
        # How often each operation has been named.
        self._counts: Counter[str] = Counter()
        # Whether all operations so far had stored results. None before the first operation.
        self.is_replaying: bool | None = None

    def name(self, operation: str) -> str:
        """Returns a new step name for an operation.

        A repeated operation, such as a tool call after its approval, gets a suffix like " (2)".
        """
        self._counts[operation] += 1
        count = self._counts[operation]
        suffix = "" if count == 1 else f" ({count})"
        self.last_name = valid_name(f"{self.label}: {operation}{suffix}")
        if self.last_name in self.replayed_directly:
            return self.name(operation)
        return self.last_name

    def stored(self, operation: str) -> list[str]:
        """Returns the names of the stored steps for an operation such as "tool 2.1", in order."""
        return self._stored.get(operation, [])


class AgentRuns:
    """Assigns labels to all the agent runs in one execution of a workflow."""

    def __init__(self, run: Run) -> None:
        # How often each label has been passed to `_numbered`.
        self._counts: Counter[str] = Counter()
        # The agent runs that have started, by agent name and run id.
        self._runs: dict[tuple[str, str | None], AgentRun] = {}
        # The label for each run id that `new_id` generated. A concurrent run has None here, because
        # its label is chosen later, from its prompt.
        self._labels: dict[str | None, str | None] = {}
        # The stored concurrent runs that have not been replayed yet, by agent name and label.
        self._unclaimed_runs: dict[str, dict[str, _StoredPrompt]] = {}
        # The highest number in the label of a concurrent run.
        self._last_concurrent_number = 0
        # The stored prompt digests that no replayed run has matched yet, by label. `durability.py`
        # loads them on first use, to detect reordered runs.
        self.prompts: dict[str, str] | None = None
        # The labels whose steps were replayed by a run with a different prompt.
        self.displaced: set[str] = set()
        # The highest step number that any agent has replayed. Steps are numbered as they finish.
        self._reached = 0
        # The arguments that were shown to an approver, by agent name, run id and call id.
        self.shown: dict[tuple[str, str | None, str], dict[str, Any]] = {}
        # The stored steps of each agent run, by label.
        self._steps: dict[str, StepNames] = {}
        self._index_history(run)

    def _index_history(self, run: Run) -> None:
        """Finds the agents' steps and the concurrent runs in the workflow's stored history."""
        for step in sorted(run.history.steps.values(), key=lambda step: step.number):
            if step.kind != STEP or not step.outcome:
                continue
            match = _AGENT_STEP.match(step.name)
            if match:
                label, operation = match.groups()
                self._steps.setdefault(label, {}).setdefault(operation, []).append(step.name)
            # A concurrent run stores its prompt digest in a step whose name is just the label.
            match = _CONCURRENT_LABEL.fullmatch(step.name)
            if match and step.outcome == OK:
                agent, number = match.groups()
                digest = run.steps.value(step, Schema(run.codec.plain))
                prompt = _StoredPrompt(step.number, digest)
                self._unclaimed_runs.setdefault(agent, {})[step.name] = prompt
                self._last_concurrent_number = max(self._last_concurrent_number, int(number))

    def new_id(self, run: Run, agent: str) -> str:
        """Generates the run id for an agent run that starts in the current asyncio task."""
        conductor = conductor_for(run)  # None in a synchronous workflow
        is_main = conductor is None or conductor.is_main
        # For a concurrent run, this label only makes the id unique. `begin` chooses the real label.
        label = self._numbered(agent if is_main else f"{agent}#task")
        # The id is the same in every replay. `generation` changes when stored steps are discarded,
        # for example by a restart, so the agent run then gets a new id.
        run_id = str(uuid5(run.context.id, f"agent {run.history.generation} {label}"))
        self._labels[run_id] = label if is_main else None
        return run_id

    def _numbered(self, label: str) -> str:
        """Returns `label` on its first use, and then "label#2", "label#3" and so on."""
        self._counts[label] += 1
        return label if self._counts[label] == 1 else f"{label}#{self._counts[label]}"

    async def begin(self, run: Run, agent: str, ctx: RunContext[Any]) -> AgentRun:
        """Chooses the label of an agent run that is starting, and registers the run."""
        digest = None
        if label := self._labels.get(ctx.run_id):
            # The run is in the main asyncio task, and `new_id` has already chosen its label.
            digest = _digest_of(agent, ctx)
        elif ctx.run_id in self._labels:
            # `new_id` generated the id without a label, so this is a concurrent run.
            label = await self._concurrent_label(run, agent, _digest_of(agent, ctx))
        else:
            # The user chose the run id. If it looks like a generated suffix, such as "2" or
            # "task3", add a prefix to avoid a collision.
            looks_generated = re.fullmatch(r"(task)?\d+", ctx.run_id or "")
            prefix = "id " if looks_generated else ""
            label = self._numbered(f"{agent}#{prefix}{ctx.run_id}")
        agent_run = AgentRun(label, digest, self._steps)
        self._runs[agent, ctx.run_id] = agent_run
        return agent_run

    async def _concurrent_label(self, run: Run, agent: str, digest: str) -> str:
        """Returns the stored label of a concurrent run, or a new label if the run is new."""
        agent = valid_name(agent, _LABEL_SIZE_MAX)
        stored = self._unclaimed_runs.get(agent, {})
        reached = self._reached
        label = next((label for label, prompt in stored.items() if prompt.digest == digest), None)
        if label is None and any(prompt.step_number > reached for prompt in stored.values()):
            # No digest matches, but some stored runs are still to be replayed. Let the other
            # asyncio tasks claim their labels first. If a label is left over, assume that it
            # belongs to this run, and that the prompt has changed.
            conductor = conductor_for(run)
            assert conductor is not None
            await conductor.wait(Until())  # returns when no other asyncio task can continue
            unclaimed = (label for label, prompt in stored.items() if prompt.step_number > reached)
            label = next(unclaimed, None)
            if label is not None:
                warn_of_change(run, label)
        if label is None:
            self._last_concurrent_number += 1
            label = f"{agent}#task{self._last_concurrent_number}"
        stored.pop(label, None)
        constant(run, label, str, lambda: digest)  # stores the digest in a step named `label`
        return label

    def of(self, agent: str, ctx: RunContext[Any]) -> AgentRun:
        """Returns the agent run that `ctx` belongs to. `begin` must have registered it."""
        return self._runs[agent, ctx.run_id]

    def reach(self, number: int) -> None:
        """Records that an agent has replayed the step with this number."""
        self._reached = max(self._reached, number)


class Execution(NamedTuple):
    """One execution of a workflow, together with its agent runs."""

    run: Run
    agents: AgentRuns


_by_run: WeakKeyDictionary[Run, AgentRuns] = WeakKeyDictionary()


def current_execution() -> Execution:
    """Returns the current execution of the workflow, together with its agent runs."""
    run = workflow_run("TaskqDurability")
    conductor = conductor_for(run)
    if conductor and conductor.loop is not asyncio.get_running_loop():
        text = "A durable agent cannot run in another thread than its workflow; await agent.run()"
        raise run.final(RuntimeError(text))
    if run not in _by_run:
        _by_run[run] = AgentRuns(run)
    return Execution(run, _by_run[run])


def warn_of_change(run: Run, label: str) -> None:
    """Warns that an agent run is replaying steps that were stored for a different prompt."""
    _log.warning(_CHANGED, run.context.name, run.context.id, label)
    # The command `taskq check` shows this text as a warning.
    run.steps.doubts.append(
        f"The run {label!r} of an agent has another prompt. If a run was added or removed, it "
        "would get another run's answers. Name the runs: agent.run(..., run_id=...)."
    )


def _digest_of(agent: str, ctx: RunContext[Any]) -> str:
    """Hashes the agent's name, the prompt, and the message history's length and last prompt."""
    parts = (part for message in reversed(ctx.messages) for part in message.parts)
    last_prompt = next((part.content for part in parts if isinstance(part, UserPromptPart)), None)
    data = to_json(
        [agent, ctx.prompt, len(ctx.messages), last_prompt], bytes_mode="hex", fallback=repr
    )
    return hashlib.sha256(data).hexdigest()[:16]


def last_response(messages: list[ModelMessage]) -> ModelResponse | None:
    """Returns the latest model response among the messages, or None."""
    for message in reversed(messages):
        if isinstance(message, ModelResponse):
            return message
    return None


def place_of(ctx: RunContext[Any], call_id: str | None) -> str:
    """Returns a position in an agent run, such as "2" for turn 2 or "2.1" for its first call."""
    if call_id is None:
        return str(ctx.run_step)
    response = last_response(ctx.messages)
    ids = [] if response is None else [call.tool_call_id for call in response.tool_calls]
    if call_id in ids:
        return f"{ctx.run_step}.{ids.index(call_id) + 1}"
    # The call is not in the model's response. For example, another tool has made it.
    return f"{ctx.run_step}.{call_id}"


def signal_name(subject: str) -> str:
    """Returns a signal name that is unique to the running step.

    If an operator restarts the workflow and the step runs again, the signal name changes. A late
    answer to the old request therefore cannot be mistaken for an answer to the new request.
    """
    prefix = re.sub(r"[^A-Za-z0-9_]", "_", subject)[:100]
    return f"{prefix}-{current_task().step_key[:8]}"


def valid_name(name: str, size_max: int = NAME_SIZE_MAX) -> str:
    """Returns `name` if it is a valid step name, and otherwise a shortened form with a hash."""
    if len(name) <= size_max and is_name(name):
        return name
    digest = hashlib.sha256(name.encode(errors="backslashreplace")).hexdigest()[:12]
    suffix = f" {digest}"
    printable = "".join(filter(str.isprintable, name))
    return printable[: size_max - len(suffix)] + suffix
