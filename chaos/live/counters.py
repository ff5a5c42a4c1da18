"""Checks that the counters which a cluster stores are exact, also after its level was raised."""

import asyncio

from chaos.live.alike import opened
from chaos.live.cluster import LiveCluster
from chaos.live.gauges import samples
from cluster.replication.offline.state_check import first_mistake
from cluster.server.monitoring.capacity_metrics import ALL_QUEUES_LABEL
from taskq.machine.live.usage import decode_counted_to
from taskq.machine.records import keys

POLL_SECS = 0.2
COUNTING_SECS = 120.0


async def counting_done(cluster: LiveCluster) -> None:
    """Waits until the leader reports the capacity of single queues. Raises TimeoutError."""
    async with asyncio.timeout(COUNTING_SECS):
        while True:
            leader = cluster.nodes[await cluster.leader()]
            queues = {
                sample.labels["queue"]
                for sample in await samples(leader)
                if sample.name == "tq_queue_capacity_used_ratio"
            }
            if queues - {ALL_QUEUES_LABEL}:
                return
            await asyncio.sleep(POLL_SECS)


def wrong_counters(cluster: LiveCluster, *names: str) -> list[str]:
    """Recounts the tasks on the disks of these stopped nodes, and describes each disagreement."""
    messages = []
    for name in names:
        with opened(cluster, name) as stores:
            if decode_counted_to(stores.state.get(keys.USAGE)) is not None:
                messages.append(f"counters: {name} has not counted all tasks")
            if mistake := first_mistake(stores.state.iterate()):
                messages.append(f"counters: on {name}, {mistake}")
    return messages
