"""A worker may exceed the number of waiting tasks of a queue, but not its bytes."""

import pytest

from taskq import levels
from taskq.client.submitting.terms import past_caps
from tests.unit.machine.output.writers import Writers
from tests.unit.machine.steps.runs import HOUR, code

FULL = "QUEUE_FULL"


@pytest.mark.parametrize("delay_ms", [0, HOUR])
def test_an_exempt_task_passes_the_number_but_not_the_bytes(cluster, delay_ms):
    cluster.configure(queue_depth_threshold=2, delayed_max=2, queue_bytes_threshold=10_000)
    cluster.fill(2, delay_ms=delay_ms)
    assert code(cluster.send(cluster.new(delay_ms=delay_ms))) == FULL
    assert code(cluster.send(past_caps(cluster.new(delay_ms=delay_ms)))) is None
    too_large = cluster.new(delay_ms=delay_ms)._replace(payload=bytes(10_000))
    assert code(cluster.send(past_caps(too_large))) == FULL


def test_no_task_passes_the_number_before_queues_have_shares():
    cluster = Writers(level=levels.QUEUE_SHARES - 1)
    cluster.configure(queue_depth_threshold=2)
    cluster.fill(2)
    assert code(cluster.send(past_caps(cluster.new()))) == FULL
