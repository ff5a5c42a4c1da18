"""A delivery keeps the order of a subject's rows, even if it needs several requests."""

import asyncio

from taskq.errors import ErrorCode, QueueFull
from taskq.limits import MIB
from taskq.messages.flow import NewTask
from taskq.outbox.delivery import Delivery, Fate
from taskq.outbox.entries import encode
from taskq.outbox.table import Row


class FullCluster:
    """A channel that refuses every request, and records the tasks in it."""

    def __init__(self):
        self.requests = []

    async def send(self, command, secs):
        self.requests.append([task.name for task in command.tasks])
        raise QueueFull(ErrorCode.QUEUE_FULL, "the queue is full")


def large_row(number, subject):
    task = NewTask(bytes([number]) * 16, "orders", f"{subject}-{number}", bytes(3 * MIB))
    return Row(number, subject, receiver="", error="", age=0.0, is_held=False, body=encode(task))


def test_a_row_is_not_sent_after_an_earlier_row_of_its_subject_had_to_wait():
    cluster = FullCluster()
    delivery = Delivery(cluster)
    rows = [large_row(number, "ann") for number in range(1, 8)]

    asyncio.run(delivery.send([*rows, large_row(8, "bob")]))

    assert cluster.requests[1:] == [["bob-8"]]
    assert [outcome.fate for outcome in delivery.outcomes.values()] == [Fate.WAITS] * 8
