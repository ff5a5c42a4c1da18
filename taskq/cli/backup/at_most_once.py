"""Asks and tells the user about the dead letters that a restore or a recovery makes."""

from typing import TYPE_CHECKING, Any

import click

from taskq.cli.terminal.output import ask
from taskq.cli.terminal.quantity import counted
from taskq.levels import DEAD_AFTER_RESTORE

if TYPE_CHECKING:
    from cluster.replication.offline.at_most_once import DueTasks

yes_option = click.option(
    "--yes",
    is_flag=True,
    help="Do not ask before raising the feature level, which due tasks with at_most_once can need.",
)


def confirm_raise(explanation: str, *, yes: bool) -> bool:
    """Returns whether the user accepts that the new cluster's feature level is raised."""
    return yes or ask(f"{explanation} Continue?")


def dead_letter_fields(due_tasks: DueTasks) -> dict[str, Any]:
    """Returns the fields for `--json`."""
    return {"dead_letters": len(due_tasks.ids), "level_raised": due_tasks.raises_level}


def dead_letter_text(document: dict[str, Any]) -> str:
    """Describes the `dead_letter_fields` of a document. The text is empty if there are none."""
    if not document["dead_letters"]:
        return ""
    text = (
        f"{counted(document['dead_letters'], 'task')} with at_most_once may have run already, and"
        " will be in the dead letters. Check which work was done, and redrive only the rest."
        " If such a task is the child of a workflow, that workflow waits for you. Redriving the"
        " child continues it. Deleting the child makes it fail and run its undos, so if the work"
        " was done, first end the workflow with `taskq cancel ID --force`."
    )
    if document["level_raised"]:
        text += f" For this, the feature level is raised to {DEAD_AFTER_RESTORE}."
    return text
