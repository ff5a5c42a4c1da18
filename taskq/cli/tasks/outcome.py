"""Holds and prints what an action of the command line has done."""

from collections import Counter
from dataclasses import dataclass, field
from typing import Any
from uuid import UUID

from taskq.cli import exits
from taskq.cli.tasks import redrive_advice, undos
from taskq.cli.terminal.output import note, print_answer
from taskq.cli.terminal.quantity import count_text, counted
from taskq.client.features.acting import Tally
from taskq.messages.actions import Action, SkipReason
from taskq.messages.child_marks import MARKS, ChildMark
from taskq.workflows.shown.redrives import Advice

INEXACT = "The number may be too low: an answer was lost, and its request was sent again."
_KEY_HELD_ADVICE = (
    "A later redrive would run such a dead letter after the task that has its unique key. If that"
    " task has newer arguments, as with debounce, delete the dead letter instead."
)
_ERROR_COUNT_SHOWN = 20


@dataclass(kw_only=True)
class Outcome(Tally):
    """The result of applying a verb to the selected tasks."""

    action: Action
    # The past participle for messages, such as "cancelled".
    participle: str
    # The number of selected tasks.
    selected: int
    # The skipped tasks that are no errors, such as those that no longer match a filter.
    excused: set[UUID] = field(default_factory=set)
    # The undos that a deletion, or a redrive from a step, has dropped without running them.
    dropped_undos: undos.UndoNames = field(default_factory=dict)
    # The undos of the workflows that a purge has asked to stop.
    due_undos: undos.UndoNames = field(default_factory=dict)
    # A redriven workflow fails again if it has stored a step's error. This maps each such workflow
    # to the step that the user should pass to `--from` instead.
    redrive_from: dict[UUID, str] = field(default_factory=dict)
    # For the workflows that need more than this redrive, what other redrives would repeat.
    advice: dict[UUID, Advice] = field(default_factory=dict)

    @property
    def errors(self) -> dict[UUID, str]:
        """The message of each task for which the action has failed."""
        return {key: text for key, text in self.messages.items() if key not in self.excused}

    @property
    def exit_code(self) -> int:
        """1 if the action has failed for any task."""
        return exits.FAILED if self.errors else exits.OK

    def marked_counts(self) -> dict[ChildMark, int]:
        """Counts the children whose workflows have dealt with their failures."""
        counts = Counter(self.reasons[task_id] for task_id in self.excused)
        return {mark: counts[mark.skip_reason] for mark in MARKS if counts[mark.skip_reason]}

    def document(self) -> dict[str, Any]:
        """Returns the counts for `--json`."""
        names = ("selected", "done", "stopping", "skipped", "errors", "exact")
        return {"action": self.action.value} | {name: getattr(self, name) for name in names}

    def print(self, document: dict[str, Any], *, as_json: bool) -> None:
        """Prints the counts or `document`, and then the errors and notes on standard error."""
        text = f"{counted(self.done - self.stopping, 'task')} {self.participle}"
        if self.stopping:
            text += f"; {counted(self.stopping, 'task')} asked to stop"
        sentence = f"{text}." if self.exact else f"At least {text}."
        print_answer(document | self.workflow_fields(), sentence, as_json)
        if not self.exact:
            note(f"{INEXACT} It may have acted on tasks that are now reported as skipped.")
        unmentioned = self.skipped.copy()
        for task_id, error in list(self.errors.items())[:_ERROR_COUNT_SHOWN]:
            note(f"{error[:1].upper()}{error[1:]}.")
            unmentioned[self.reasons[task_id]] -= 1
        for mark, count in self.marked_counts().items():
            note(f"Left alone: {counted(count, 'child task')} whose workflow {mark.deed}.")
            unmentioned[mark.skip_reason] -= count
        if +unmentioned:
            counts = (+unmentioned).items()
            parts = (f"{count_text(count)} {reason.replace('_', ' ')}" for reason, count in counts)
            note(f"Left alone: {', '.join(parts)}.")
        self.print_workflow_notes()

    def workflow_fields(self) -> dict[str, Any]:
        """Returns the non-empty fields about undos and redrives, for `--json`."""
        fields = {
            "dropped_undos": self.dropped_undos,
            "due_undos": self.due_undos,
            "redrive_from": self.redrive_from,
        }
        return {name: value for name, value in fields.items() if value}

    def print_workflow_notes(self) -> None:
        """Prints the content of `workflow_fields`, and the advice, on standard error."""
        undos.print_dropped(self.dropped_undos)
        stopped = {task_id for task_id, advice in self.advice.items() if advice.stop}
        undos.print_futile_redrives(
            {
                task_id: step
                for task_id, step in self.redrive_from.items()
                if task_id not in stopped
            },
            {task_id: advice.remark for task_id, advice in self.advice.items()},
        )
        redrive_advice.print_all(self.advice)
        if self.action is Action.REDRIVE and self.skipped[SkipReason.KEY_HELD]:
            note(_KEY_HELD_ADVICE)
        if self.action is Action.DELETE and self.skipped[SkipReason.CHANGED] and not self.errors:
            note("A child that was deleted together with its workflow can count as changed.")
        if self.due_undos:
            note(f"Not ended until a worker has run the undos: {undos.summary(self.due_undos)}.")
