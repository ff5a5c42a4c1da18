"""Reads dead tasks as they come, from a place that holds on every node.

The place is the cursor of `ListDead` as the node keeps it: the moment of death, then the task's id.
"""

from __future__ import annotations

from cluster.gateway.upstream.broker import GATEWAY, Broker
from cluster.gateway.upstream.memory import Reservation
from taskq.commands import ListDead
from taskq.results import TaskPage, TaskView

PLACE_SIZE = 24
PAGE_COUNT = 500
_MOMENT_BITS = 63


def place_at(moment: int) -> bytes:
    """The place before all tasks that died at this moment."""
    return moment.to_bytes(8) + bytes(16)


def place_for(task: TaskView, place: bytes) -> bytes:
    """`place`, as the reader of a task may know it: without the id of another task. From there
    the tasks of its moment come again."""
    return place if place.endswith(task.task_id) else place_at(int.from_bytes(place[:8]))


async def end_of_dead(broker: Broker) -> bytes:
    """The place behind the last task that is dead now. Nothing says where that is, so it is looked
    for: is there anything behind a moment?"""
    low, high = 0, (1 << _MOMENT_BITS) - 1
    while low < high:
        middle = (low + high) // 2
        if (await _ask(broker, place_at(middle), 1)).tasks:
            low = middle + 1
        else:
            high = middle
    return place_at(low)


async def next_dead(
    broker: Broker, place: bytes, room: Reservation | None = None
) -> tuple[list[TaskView], bytes]:
    """The next dead tasks behind a place, and the place behind them."""
    page = await _ask(broker, place, PAGE_COUNT, room)
    if page.tasks and page.after is None:
        # Only a full page says where it ends.
        count = len(page.tasks)
        del page  # it is not held while the next one waits for room
        page = await _ask(broker, place, count, room)
        if page.after is None:  # one was removed meanwhile
            return [], place
    return page.tasks, page.after or place


async def _ask(
    broker: Broker, place: bytes, count: int, room: Reservation | None = None
) -> TaskPage:
    page: TaskPage = await broker.call(GATEWAY, ListDead(None, place, count, stale=True), room=room)
    return page
