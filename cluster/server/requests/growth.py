"""While the disk is nearly full: tells which commands make the state grow, and are refused.

Commands that end tasks pass. So do submits of ids that are known already, because they change
nothing, and small steps, so that workflows can end. Each member of a batch is judged by itself
(`pieces.propose_allowed`).
"""

from __future__ import annotations

from typing import Any

from taskq.commands import RedriveDead, SubmitTask, SubmitTasks, TaskResult, TaskResults
from taskq.errors import Refusal
from taskq.limits import KIB
from taskq.machine.features import FEATURES
from taskq.machine.machine import Machine
from taskq.messages.flow import Enqueue
from taskq.messages.steps import PutSteps, Wait

# A completion with a smaller result frees more than it adds.
SMALL_RESULT_SIZE = 4 * KIB

_ALWAYS_GROWING = frozenset(shape for feature in FEATURES for shape in feature.growing)
# Positions of fields in the members of batches.
_ID, _TOKEN, _RESULT, _VALUE = 0, 1, 3, 2


def grows(machine: Machine, command: Any) -> bool:
    """Whether a command makes the state grow. Not for batches."""
    if type(command) in _ALWAYS_GROWING:
        return True
    if type(command) is SubmitTask:
        return command.id is None or not machine.knows(command.id)
    if type(command) in (PutSteps, Wait):
        values = [one[_VALUE] or b"" for one in command.results if len(one) > _VALUE]
        is_large = bool(command.children) or sum(map(len, values)) > SMALL_RESULT_SIZE
        return is_large and machine.is_valid(command.token)
    return type(command) is TaskResult and _adds_result(machine, command.token, command.result)


def _adds_result(machine: Machine, token: int, result: bytes | None) -> bool:
    """Whether a result is stored. If the token is invalid, it is a repeat and changes nothing."""
    return len(result or b"") > SMALL_RESULT_SIZE and machine.is_valid(token)


def refuse_growing(machine: Machine, refusal: Refusal, command: Any) -> list[Refusal | None]:
    """For each member of a batch: `refusal` if it makes the state grow, else None."""
    shape = type(command)
    return [refusal if _member_grows(machine, shape, member) else None for member in command[0]]


def _member_grows(machine: Machine, shape: type, member: Any) -> bool:
    if shape in (SubmitTasks, Enqueue):
        return member[_ID] is None or not machine.knows(member[_ID])
    if shape is TaskResults:
        result = member[_RESULT] if len(member) > _RESULT else None
        return _adds_result(machine, member[_TOKEN], result)
    assert shape is RedriveDead
    return True
