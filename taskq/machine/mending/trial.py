"""Runs all work of a state, as workers and the passing of time would. Use it only on a copy.

The check of a whole state covers counts and indexes, but not every reference between records. A
reference to a lost record would stop the broker only when its task runs or is removed.
"""

from collections.abc import Iterator
from itertools import batched
from typing import Any, Final

from taskq import commands
from taskq.machine.machine import Machine
from taskq.machine.records.entry import encode_entry
from taskq.results import Claimed

_WORKER_ID: Final = b"taskq trial".ljust(16)
# The time that passes between two rounds grows from a second to more than a year.
_PAUSES_MS: Final = [0, *(1_000 * 8**exponent for exponent in range(10))]
_QUEUES_PER_CLAIM: Final = 16
_BATCH_COUNT: Final = 500


def run_everything(machine: Machine) -> Iterator[None]:
    """Completes and removes all tasks that it can. Yields between two log entries."""
    for pause_ms in _PAUSES_MS:
        _apply(machine, commands.Advance(), pause_ms)
        # Deadlines and retention take a few entries more than the number of tasks explains.
        idle_count = 0
        while idle_count < 3:
            before = _progress(machine)
            _apply(machine, commands.Advance())
            _apply(machine, commands.Retain())
            for queues in batched(machine.queue_names()[:], _QUEUES_PER_CLAIM, strict=False):
                _complete_some(machine, list(queues))
            idle_count = idle_count + 1 if _progress(machine) == before else 0
            yield


def _progress(machine: Machine) -> object:
    counters = machine.state.counters
    return counters.states, counters.totals()


def _complete_some(machine: Machine, queues: list[str]) -> None:
    if not machine.has_ready(queues):
        return
    number = machine.state.token + 1
    reply = _apply(machine, commands.ClaimTask(_WORKER_ID, number, number, queues, _BATCH_COUNT))
    if isinstance(reply, Claimed):
        outcomes = [commands.TaskResult(task.task_id, task.token, ok=True) for task in reply.tasks]
        _apply(machine, commands.TaskResults(outcomes))


def _apply(machine: Machine, command: Any, pause_ms: int = 0) -> Any:
    stamps = (machine.elapsed_ms + pause_ms, machine.wall_ms + pause_ms)
    [result] = machine.apply(encode_entry(*stamps, [command], machine.level)).results
    return machine.reply(result)
