"""During an upgrade, a gateway stores the fingerprint that all gateways recognize."""

import asyncio
from hashlib import sha256
from types import SimpleNamespace

from cluster.gateway.rest.repeats import Repeats, with_key
from cluster.gateway.upstream.broker import GATEWAY
from taskq.messages.flow import Enqueue, NewTask
from taskq.primitives.slices import finish
from taskq.results import BatchReply


def test_the_fingerprint_has_times_until_the_last_node_of_0_3_is_gone():
    versions, sent = ["0.4.0", "0.3.0"], []

    async def call(_, command):
        if type(command) is not Enqueue:
            return SimpleNamespace(level=3, members=[[*[None] * 10, one] for one in versions])
        sent.append(command.tasks[0].terms["fingerprint"])
        return BatchReply([[True, []]])

    async def submit():
        task = finish(with_key(NewTask(None, "q", delay_ms=5), "key"))
        await repeats.enqueue(GATEWAY, Enqueue(await repeats.checked([task])))

    repeats = Repeats(SimpleNamespace(call=call))
    asyncio.run(submit())
    versions[1] = "0.4.0"
    asyncio.run(submit())
    texts = (b'{"delay_ms": 5, "queue": "q"}', b'{"queue": "q"}')
    assert sent == [sha256(text).hexdigest()[:32] for text in texts]
