"""Identifies commands that make the state grow. A node refuses them when its disk is nearly full.

Commands that end tasks stay allowed, and so do small workflow steps, so that work can finish. A
submit of a task id that already exists is allowed, because it changes nothing. Each member of a
batch is checked separately (see `pieces.propose_allowed`).

An *outcome* is a worker's report of how a task ended. Its *lease token* shows that the worker still
holds the task.
"""

from typing import Any

from taskq.commands import RedriveDead, SubmitTask, SubmitTasks, TaskResult, TaskResults
from taskq.errors import Refusal
from taskq.limits import KIB
from taskq.machine.features import FEATURES
from taskq.machine.machine import Machine
from taskq.messages.flow import Enqueue
from taskq.messages.steps import PutSteps, Wait

# Results up to this size are always allowed. Completing the task frees more space than they need.
SMALL_RESULT_SIZE = 4 * KIB

_ALWAYS_GROWING = frozenset(
    command_type for feature in FEATURES for command_type in feature.growing
)
# Records inside a command are plain lists. These are the positions of their fields.
_ID = 0  # in a submitted task
_TOKEN = 1  # in a task's outcome
_RESULT = 3  # in a task's outcome
_VALUE = 2  # in the result of a workflow step


def grows(machine: Machine, command: Any) -> bool:
    """Returns whether a command makes the state grow. For batches, use `refuse_growing`."""
    if type(command) in _ALWAYS_GROWING:
        return True
    if type(command) is SubmitTask:
        return command.id is None or not machine.knows(command.id)
    if type(command) in (PutSteps, Wait):  # both store a workflow's step results and child tasks
        values = [step[_VALUE] or b"" for step in command.results if len(step) > _VALUE]
        is_large = bool(command.children) or sum(map(len, values)) > SMALL_RESULT_SIZE
        # A command with an invalid lease token stores nothing.
        return is_large and machine.is_valid(command.token)
    return type(command) is TaskResult and _adds_result(machine, command.token, command.result)


def _adds_result(machine: Machine, token: int, result: bytes | None) -> bool:
    """Returns whether an outcome would store a large result.

    An outcome with an invalid lease token changes nothing. This includes an outcome that is sent a
    second time.
    """
    return len(result or b"") > SMALL_RESULT_SIZE and machine.is_valid(token)


def refuse_growing(machine: Machine, refusal: Refusal, command: Any) -> list[Refusal | None]:
    """Checks each member of a batch, and returns a list with one item per member.

    The item is `refusal` if the member makes the state grow, and None otherwise.
    """
    command_type = type(command)
    members = command[0]  # the first field of every batch is its list of members
    return [refusal if _member_grows(machine, command_type, member) else None for member in members]


def _member_grows(machine: Machine, command_type: type, member: Any) -> bool:
    if command_type in (SubmitTasks, Enqueue):
        return member[_ID] is None or not machine.knows(member[_ID])
    if command_type is TaskResults:
        result = member[_RESULT] if len(member) > _RESULT else None
        return _adds_result(machine, member[_TOKEN], result)
    assert command_type is RedriveDead
    return True
