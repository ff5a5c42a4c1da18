"""Notices that a deploy has added, removed or moved runs of an agent that are known by their place.

The first request of such a run stores a digest of its prompt. Another prompt may be a new wording,
so that is only logged. A prompt that is stored for another place shows that the runs have moved.
"""

from __future__ import annotations

import re

from taskq.contrib.pydantic_ai.names import AgentRun, AgentRuns, warn_of_change
from taskq.contrib.pydantic_ai.steps import stored_data
from taskq.functions.rules import NoRetry
from taskq.workflows.runs.history import OK, STEP
from taskq.workflows.runs.run import Run

_FIRST_REQUEST = re.compile(r"(.*): model 1( \(\d+\))?")


def check_order(run: Run, runs: AgentRuns, own: AgentRun) -> None:
    """Before the first step of `own`. Kills the task if that run had another place before."""
    if own.digest is None:
        return
    if runs.prompts is None:
        runs.prompts = _stored_prompts(run)
    prompts = runs.prompts
    if prompts.get(own.label) == own.digest:
        del prompts[own.label]
        return
    # A run that has failed has no digest, and a later one may have repeated its prompt.
    others = prompts if own.label in prompts else sorted(runs.displaced)
    if before := next((label for label in others if prompts[label] == own.digest), None):
        text = (
            f"The run {own.label!r} of an agent has the prompt that is stored for {before!r}: runs "
            "were added, removed or moved, and would get each other's answers. Restore the old "
            "order, give each added run a name by agent.run(..., run_id=...), and redrive the task."
        )
        raise run.fail(NoRetry(text))
    if own.label in prompts:
        runs.displaced.add(own.label)
        warn_of_change(run, own.label)


def _stored_prompts(run: Run) -> dict[str, str]:
    prompts = {}
    for name, step in run.history.steps.items():
        found = (step.kind, step.outcome) == (STEP, OK) and _FIRST_REQUEST.fullmatch(name)
        if found and (digest := stored_data(run, name).get("prompt")):
            prompts[found[1]] = digest
    return prompts
