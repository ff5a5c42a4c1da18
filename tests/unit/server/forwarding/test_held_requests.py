"""Requests that end while they wait for a leader."""

from collections import deque
from types import SimpleNamespace

from cluster.server.forwarding.forward_stream import Forwarded
from cluster.server.forwarding.forwarding import PRUNE_COUNT, HeldRequests
from tests.unit.server.virtual_loop import VirtualLoop


def test_dropping_many_in_the_round_of_their_arrival_takes_linear_work() -> None:
    scanned: list[int] = []

    class Counting(deque):
        def __iter__(self):
            scanned.append(len(self))
            return super().__iter__()

    held = HeldRequests(VirtualLoop(), 10_000)
    held.queue = Counting()
    session = SimpleNamespace(forwarded=set())
    tag = SimpleNamespace(size=0, request=SimpleNamespace(command=None))
    requests = [Forwarded(session, tag, 0.0, held.end) for _ in range(2_000)]
    for one in requests:
        held.add(one)
    for one in requests[1:]:
        held.end(one)
        held.prune()
    assert sum(scanned) <= 2 * len(requests)
    assert len(held) <= PRUNE_COUNT + 2
