"""A session learns the broker's `max_batch_claim` from its answers."""

import asyncio
from types import SimpleNamespace

import pytest

from taskq import AsyncWorkerSession
from taskq.results import Claimed


@pytest.mark.parametrize(("allowed", "learnt"), [(3, [10, 3, 3, 3]), (100, [10, 20, 100, 100])])
async def test_the_size_of_claims_is_learnt(allowed, learnt):
    def send(claim, *_, **__):
        answer = asyncio.get_running_loop().create_future()
        answer.set_result(Claimed([], min(claim.max_tasks, allowed)))
        return answer

    session = AsyncWorkerSession(SimpleNamespace(send=send, channel=SimpleNamespace(cluster_id="")))
    for asked, size in zip((1, 20, 500, 2), learnt, strict=True):
        await session.claim(["q"], asked)
        assert session.claim_size == size
