"""Tells the user what redrives from a step would repeat, if a plain redrive is not enough.

The advice is read before the redrive, while the workflows are still dead. It is used only for
messages, so refused requests are ignored.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import groupby, islice
from uuid import UUID

from taskq.cli.tasks.undos import redrive_command
from taskq.cli.terminal.output import note
from taskq.cli.terminal.quantity import count_text, counted
from taskq.client import Client
from taskq.client.core import finish, thread_core
from taskq.client.views import TaskStatus
from taskq.errors import RequestRefused
from taskq.workflows.shown.redrives import (
    Advice,
    RedriveChoice,
    may_need_advice,
    read_advice,
)

# The maximum number of workflows whose steps are read, which may take many requests each.
_EXAMINED_COUNT_MAX = 100
# The maximum number of workflows whose advice is printed.
_SHOWN_COUNT = 20


def read_all(client: Client, workflows: Sequence[TaskStatus]) -> dict[UUID, Advice]:
    """Returns the advice for those workflows that need any, by their ids."""
    candidates = [status for status in workflows if may_need_advice(status)]
    if not candidates:
        return {}
    if len(candidates) > _EXAMINED_COUNT_MAX:
        count = count_text(_EXAMINED_COUNT_MAX)
        note(f"Only {count} of the workflows were examined for steps that a redrive must repeat.")
    found = {}
    for status in candidates[:_EXAMINED_COUNT_MAX]:
        with suppress(RequestRefused):
            advice = finish(read_advice(thread_core(client).call, status))
            if advice is not None:
                found[status.id] = advice
    return found


def print_all(advice_by_id: Mapping[UUID, Advice]) -> None:
    """Prints advice to standard error."""
    for task_id, advice in islice(advice_by_id.items(), _SHOWN_COUNT):
        # Without choices, the plain redrive is what the stop has asked for.
        if advice.stop and advice.choices:
            note(f"Task {task_id} is likely to stop again. {advice.stop}")
        if advice.warning:
            note(f"Task {task_id}: {advice.warning}")
        elif len(advice.choices) == 1 and not (advice.follows_timeout or advice.stop):
            # There is nothing to choose, and another message has the command.
            (choice,) = advice.choices
            note(f"Task {task_id}: a redrive from {choice.step!r} {choice.consequences}")
            continue
        # The choices may be those of the workflow's children.
        for owner_id, choices in groupby(advice.choices, key=lambda choice: choice.task_id):
            note(f"The choices for task {owner_id}, while it is dead:")
            for choice in choices:
                note(f"  `{_command_of(choice)}` {choice.consequences}")
    if len(advice_by_id) > _SHOWN_COUNT:
        others = counted(len(advice_by_id) - _SHOWN_COUNT, "more workflow")
        note(f"A plain redrive may not be enough for {others}.")


def _command_of(choice: RedriveChoice) -> str:
    command = redrive_command(choice.task_id, choice.step)
    return f"{command} --keep-keys" if choice.keeps_keys else command
