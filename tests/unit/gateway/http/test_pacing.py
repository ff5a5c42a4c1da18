"""However many long requests a tenant has, a round of the loop does one slice of them."""

import asyncio

import pytest

from cluster.gateway.http import pacing
from cluster.gateway.http.pacing import Pacer
from taskq.primitives.slices import Steps


@pytest.mark.parametrize("heavy", [False, True])
async def test_one_slice_in_a_round(monkeypatch: pytest.MonkeyPatch, heavy: bool) -> None:
    monkeypatch.setattr(pacing, "SLICE_SECS", 0)
    monkeypatch.setattr(pacing, "FIRST_SLICE_SECS", 0)
    pacer, done = Pacer(), [0]

    def work(number: int) -> Steps[int]:
        yield
        for _ in range(5):
            done[0] += 1
            yield
        return number

    results = asyncio.gather(*(pacer.run(work(one), "a", heavy=heavy) for one in range(20)))
    while not results.done():
        before = done[0]
        await asyncio.sleep(0)
        assert done[0] - before <= 1
    assert results.result() == list(range(20))
