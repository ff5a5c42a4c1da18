"""Values that come from outside a workflow: its signals."""

from __future__ import annotations

from typing import Any

from taskq.messages.steps import Step
from taskq.workflows.run import Run
from taskq.workflows.values import Form


def signal_value(run: Run, wait: str, signal: Step, form: Form) -> Any:
    """The value of the signal that has ended the wait of this name."""
    return run.steps.value(signal, form)
