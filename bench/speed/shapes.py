"""The queues, payloads and ids of the loads that keep a cluster fully busy."""

import random
from itertools import cycle, islice
from typing import NamedTuple

from bench.peers.loads import Flow

# Tasks of one submit. Equally many are then claimed and completed.
BATCH_COUNT = 200
# Tasks of one claim: the default of `broker.max_batch_claim`.
CLAIM_COUNT = 10
# Coroutines that each submit, claim and complete one batch after the other.
LOOP_COUNT = 6
_NOISE_SIZE = 1 << 20


class Shape(NamedTuple):
    """What the tasks of a load look like."""

    queue_count: int
    # The payload sizes of one batch, in bytes.
    sizes: list[int]
    # The share of tasks whose id is a uuid4. The client library makes the other ids.
    uuid4_share: float
    # How many batches are submitted at once while the backlog is filled.
    fill_batch_count: int
    # Whether a second connection times single submits during the load.
    has_probe: bool

    @property
    def queues(self) -> list[str]:
        return [f"queue-{number}" for number in range(self.queue_count)]


SHAPES = {
    "aged": Shape(
        queue_count=20,
        sizes=[200] * 140 + [2_048] * 50 + [10_240] * 9 + [102_400],
        uuid4_share=0.1,
        fill_batch_count=4,
        has_probe=False,
    ),
    "many-queues": Shape(
        queue_count=1_000,
        sizes=[100] * BATCH_COUNT,
        uuid4_share=1.0,
        fill_batch_count=10,
        has_probe=True,
    ),
}


class Batches(NamedTuple):
    """A load of separate producers and workers, with one queue."""

    payload_size: int
    flow: Flow


# In each of these loads, producers may be about 50 MiB ahead.
BATCHES = {
    "batches-10k": Batches(10_240, Flow()),
    "batches-10k-backlog": Batches(10_240, Flow(backlog_count=20_000)),
    "batches-100k": Batches(102_400, Flow(batch_size=10, ahead_count_max=500)),
}


class Task(NamedTuple):
    """A task to submit to any of the systems."""

    queue: str
    payload: bytes
    has_uuid4: bool


class Traffic:
    """Makes the same sequence of batches for every system. Each queue keeps its length."""

    def __init__(self, shape: Shape) -> None:
        self.shape = shape
        self._random = random.Random(1)
        self._noise = self._random.randbytes(_NOISE_SIZE)
        self._submit_queues = cycle(shape.queues)
        self._claim_queues = cycle(shape.queues)

    def next_batch(self) -> list[Task]:
        """Returns the tasks of the next submit."""
        tasks = []
        for size in self._random.sample(self.shape.sizes, BATCH_COUNT):
            start = self._random.randrange(_NOISE_SIZE - size)
            payload = self._noise[start : start + size]
            has_uuid4 = self._random.random() < self.shape.uuid4_share
            tasks.append(Task(next(self._submit_queues), payload, has_uuid4))
        return tasks

    def next_claims(self) -> list[str]:
        """Returns the queue of each claim that follows a submit."""
        return list(islice(self._claim_queues, BATCH_COUNT // CLAIM_COUNT))
