"""Tells the user what redrives from a step would repeat, if a plain redrive is not enough.

The advice is read before the redrive, while the workflows are still dead. It is used only for
messages, so refused requests are ignored. Only `guarding_cancellation` can prevent a redrive.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import groupby, islice
from uuid import UUID

from taskq.cli.tasks.undos import redrive_command
from taskq.cli.terminal.output import note
from taskq.cli.terminal.quantity import count_text, counted
from taskq.client import Client
from taskq.client.core import finish, thread_core
from taskq.client.views import TaskStatus
from taskq.errors import ErrorCode, RequestRefused
from taskq.results import TaskState
from taskq.workflows.shown.redrives import (
    WITHDRAWS_CANCEL,
    Advice,
    RedriveChoice,
    has_timed_out,
    may_need_advice,
    read_advice,
    read_work,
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


@contextmanager
def guarding_cancellation(client: Client, task_id: UUID, step: str) -> Iterator[None]:
    """Wraps a redrive from a step, and says so if that withdraws a dead workflow's cancellation.

    Raises RequestRefused instead if the workflow has an open handler. The advice for that names a
    step, and may be older than the cancellation.
    """
    status = client.status(task_id, args=False)
    withdraws_cancel = False
    # Each redrive of a workflow that has ended as cancelled or timed out is meant to continue it.
    if status.has_steps and status.state is TaskState.DEAD and not has_timed_out(status):
        work = finish(read_work(thread_core(client).call, task_id))
        withdraws_cancel = work.withdraws_cancel(step)
        if withdraws_cancel and work.open_handlers and work.position_of(step):
            text = f"task {task_id} needs a plain redrive: one from this step {WITHDRAWS_CANCEL}"
            raise RequestRefused(ErrorCode.WRONG_STATE.value, text)
    yield
    if withdraws_cancel:
        note(f"Task {task_id}: this redrive {WITHDRAWS_CANCEL}.")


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
