"""A graph is run by a worker whose key may cover more queues than that of its submitter. So a graph
from a limited key gets a header with the key's pattern, which its children must match."""

from __future__ import annotations

from typing import Any

from cluster.server.access.tenants import members_in
from taskq.commands import SubmitTask
from taskq.errors import ErrorCode, refuse
from taskq.limits import HEADER_COUNT_MAX
from taskq.machine.machine import Machine
from taskq.machine.schedules.admission import WITH_TIMINGS, puts_in
from taskq.messages.schedules import PutSchedule
from taskq.messages.steps import GRAPH_NAME, SCOPE_HEADER

# The members of a batch are plain lists, which may lack fields at their end.
_NAME, _HEADERS = SubmitTask._fields.index("name"), SubmitTask._fields.index("headers")
_DEFAULTS = list(SubmitTask(None, ""))


def with_pattern(command: Any, pattern: str) -> Any:
    """A command that makes tasks, with the pattern in each of its graphs; or its refusal."""
    try:
        return _marked(command, pattern)
    except ValueError as error:
        return refuse(ErrorCode.INVALID_REQUEST, str(error))


def patterns_of(machine: Machine, task_id: bytes) -> list[str]:
    """The patterns that a graph is limited to; none for another task."""
    task = machine.state.tasks.load(task_id)
    return [] if task is None else task.headers.get(SCOPE_HEADER, "").splitlines()


def _marked(command: Any, pattern: str) -> Any:
    shape = type(command)
    if shape in (SubmitTask, PutSchedule):
        name = command.name if shape is SubmitTask else command.task
        if not name.startswith(GRAPH_NAME):
            return command
        return command._replace(headers=_headers(command.headers, pattern))
    if shape in WITH_TIMINGS:
        return command._replace(schedules=[list(_marked(put, pattern)) for put in puts_in(command)])
    for fields in members_in(command):
        if len(fields) > _NAME and fields[_NAME].startswith(GRAPH_NAME):
            fields.extend(_DEFAULTS[len(fields) : _HEADERS + 1])
            fields[_HEADERS] = _headers(fields[_HEADERS], pattern)
    return command


def _headers(given: dict[str, str], pattern: str) -> dict[str, str]:
    headers = {**given, SCOPE_HEADER: pattern}
    if len(headers) > HEADER_COUNT_MAX:
        raise ValueError(
            f"headers: a graph of a limited key may have {HEADER_COUNT_MAX - 1} at most"
        )
    return headers
