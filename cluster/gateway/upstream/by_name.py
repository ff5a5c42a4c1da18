"""Gives the tasks that REST and gRPC clients submit by name the options of their functions.

Each API key has its own lookups, so a key never gets options from a queue that it cannot read.
"""

import asyncio
from functools import partial
from itertools import repeat
from time import monotonic
from typing import Any
from weakref import WeakKeyDictionary

import taskq.catalogue.completion  # noqa: F401 - lets `Lookups` parse definitions
from cluster.gateway.upstream.broker import TIMEOUT_SECS, Broker, Caller
from cluster.gateway.upstream.memory import Reservation
from taskq.client.submission import as_request, task_in
from taskq.client.submitting.carriers import tasks_in, with_tasks
from taskq.client.submitting.lookups import Lookups, are_all_plain, completed, names_in
from taskq.client.submitting.marks import is_marked, marked
from taskq.client.submitting.submitter import as_submit_tasks_reply
from taskq.commands import SubmitTask, SubmitTasks
from taskq.errors import InvalidRequest, TaskqError
from taskq.limits import MIB
from taskq.messages.flow import Enqueue, Submit
from taskq.messages.schedules import PutSchedule
from taskq.results import Submitted

# The number of API keys at which all lookups are forgotten.
_KEY_COUNT_MAX = 1_000
# How long the tasks of a batch are completed before other requests get a turn.
_SLICE_SECS = 0.002
# Decoding a payload blocks the event loop, so no key is computed from a larger one.
DECODED_SIZE_MAX = MIB
# A payload that is valid in no codec.
_UNREADABLE = b"\xc1"

_LOOKUPS: WeakKeyDictionary[Broker, dict[str | None, Lookups]] = WeakKeyDictionary()


async def complete(broker: Broker, caller: Caller, request: Any, secs: float = TIMEOUT_SECS) -> Any:
    """Returns a request whose tasks have their functions' options, as `with_tasks` does.

    Raises InvalidRequest if any task cannot be completed, and the errors of `Broker.call`.
    """
    if type(request) is PutSchedule:
        request = marked(request, ())  # This checks its limit on headers, which is not a task's.
    tasks = tasks_in(request)
    names = names_in(tasks, repeat(()))
    if not names:
        return request
    results = await _lookups_of(broker, caller).find(partial(broker.call, caller), names, secs)
    if are_all_plain(results) and not any(map(is_marked, tasks)):
        return request
    finished = []
    pause_at = monotonic() + _SLICE_SECS
    for index, task in enumerate(completed(list(map(_decodable, tasks)), repeat(()), results)):
        if isinstance(task, InvalidRequest) and type(request) in (SubmitTasks, Enqueue):
            raise InvalidRequest(task.code, f"tasks[{index}]: {task.message}")
        if isinstance(task, TaskqError):
            raise task
        original = tasks[index]
        if task.payload is not original.payload:
            task = task._replace(payload=original.payload)
        finished.append(task)
        if task is not original and monotonic() > pause_at:
            await asyncio.sleep(0)
            pause_at = monotonic() + _SLICE_SECS
    return with_tasks(request, finished)


def _decodable(task: Submit) -> Submit:
    """Returns the task, or a copy without readable arguments if they are too large to decode."""
    return task if len(task.payload) <= DECODED_SIZE_MAX else task._replace(payload=_UNREADABLE)


async def call_completed(
    broker: Broker,
    caller: Caller,
    request: Any,
    secs: float = TIMEOUT_SECS,
    reservation: Reservation | None = None,
) -> Any:
    """Works like `Broker.call`, but completes any new tasks of the request first."""
    deadline = monotonic() + secs
    sent = await complete(broker, caller, request, secs)
    if sent is not request:
        secs = max(deadline - monotonic(), 0.0)
    reply = await broker.call(caller, as_request(sent), secs, reservation)
    if type(sent) is type(request):
        return reply
    # The tasks have gained terms, so they were sent in an `Enqueue`, which has another reply.
    if type(request) is SubmitTask:
        task_id, _joined = task_in(reply)
        return Submitted(task_id)
    return as_submit_tasks_reply(reply)


def _lookups_of(broker: Broker, caller: Caller) -> Lookups:
    by_key = _LOOKUPS.setdefault(broker, {})
    key = broker.key_of(caller)
    if key not in by_key:
        if len(by_key) >= _KEY_COUNT_MAX:
            by_key.clear()
        by_key[key] = Lookups()
    return by_key[key]
