"""Reads dead tasks in the order in which they died, for the event streams in `events.py`.

A task is dead when it has failed for good. A position in the list of dead tasks is called a place.
A place consists of a time of death (8 bytes) and a task's id (16 bytes). It serves as the cursor of
the query `ListDead`, and is valid on every node.
"""

from cluster.gateway.upstream.broker import GATEWAY, Broker
from cluster.gateway.upstream.memory import Reservation
from taskq.commands import ListDead
from taskq.results import TaskPage, TaskView

_MOMENT_SIZE = 8
_ID_SIZE = 16
PLACE_SIZE = _MOMENT_SIZE + _ID_SIZE
# How many tasks are read at a time.
PAGE_COUNT = 500
_MOMENT_BITS = 63  # every time of death fits into this many bits


def place_at(moment: int) -> bytes:
    """Returns the place just before all tasks that died at this moment."""
    return moment.to_bytes(_MOMENT_SIZE) + bytes(_ID_SIZE)


def place_for(task: TaskView, place: bytes) -> bytes:
    """Returns a form of `place` that is safe to send to a client together with `task`.

    `place` may contain the id of a task in another queue. The client must not learn that id, so any
    id other than `task.task_id` is replaced with zeros. A client that resumes from a zeroed place
    may get duplicates of the tasks with that time of death.
    """
    if place.endswith(task.task_id):
        return place
    moment = int.from_bytes(place[:_MOMENT_SIZE])
    return place_at(moment)


async def end_of_dead(broker: Broker) -> bytes:
    """Returns the place after the task that died last.

    No query returns this place, so it is found by a binary search over the time of death.
    """
    low = 0
    high = (1 << _MOMENT_BITS) - 1
    while low < high:
        middle = (low + high) // 2
        page = await _list_dead(broker, place_at(middle), count=1)
        if page.tasks:
            low = middle + 1
        else:
            high = middle
    return place_at(low)


async def next_dead(
    broker: Broker, place: bytes, reservation: Reservation | None = None
) -> tuple[list[TaskView], bytes]:
    """Returns the next dead tasks after `place`, and the place after those tasks.

    The memory that the tasks use is charged to `reservation`, if one is passed.
    """
    page = await _list_dead(broker, place, PAGE_COUNT, reservation)
    if page.tasks and page.after is None:
        # The node returns a cursor only with a full page. To get the cursor, repeat the query with
        # a limit that these tasks fill exactly.
        count = len(page.tasks)
        del page  # free this page, because the next query may have to wait for memory
        page = await _list_dead(broker, place, count, reservation)
        if page.after is None:  # a task was removed in the meantime
            return [], place
    return page.tasks, page.after or place


async def _list_dead(
    broker: Broker, place: bytes, count: int, reservation: Reservation | None = None
) -> TaskPage:
    page: TaskPage = await broker.call(
        GATEWAY, ListDead(None, place, count, stale=True), reservation=reservation
    )
    return page
