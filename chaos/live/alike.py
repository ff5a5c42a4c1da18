"""Checks that all nodes report and store the same state (P6 in `docs/reference/promises.md`)."""

import asyncio
import hashlib
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

from chaos.live.cluster import LiveCluster, NotWhole
from chaos.live.node import STOP_SECS
from cluster.storage.directory import DataDirectory
from cluster.storage.errors import StorageError
from cluster.storage.member_stores import MemberStores
from taskq.commands import GetStats, ListTasks
from taskq.machine.records import keys
from taskq.machine.store.pages.page import Page

# The log need not come to rest: for minutes after a load, an entry a second drops the receipts of
# changes of maps.
STILL_SECS = 0.3
PAGE_COUNT = 500
# A worker's end or a mark of the time comes between now and then.
ATTEMPTS_MAX = 5
PAGE_TIMEOUT_SECS = 10.0
CHUNK_SIZE = 1 << 20


async def differences(cluster: LiveCluster) -> list[str]:
    """Waits until nothing moves, asks every node for all its tasks and counts, and compares them;
    then as `on_disk`. A sentence for each difference. Raises NotWhole where they do not come to the
    same index."""
    moved: list[str] = []
    for _ in range(ATTEMPTS_MAX):
        index = await cluster.same_index(still_secs=STILL_SECS)
        said = {name: await _said(cluster, name) for name in cluster.nodes}
        if await cluster.same_index(still_secs=0.0) == index:
            return [*compare("answers", index, said), *await on_disk(cluster)]
        # Such entries and the leader's marks of the time move only the clocks in these answers.
        # The load's workers are found dead one by one, for half a minute. Both are compared on the
        # disks.
        for one in said.values():
            one["stats"] = one["stats"]._replace(
                elapsed_ms=0, wall_ms=0, kept_since_wall_ms=0, applied_index=0, workers=0
            )
        if not (moved := compare("answers", index, said)):
            return await on_disk(cluster)
    raise NotWhole(f"nodes were asked again and again, and something moved each time: {moved[0]}")


async def on_disk(cluster: LiveCluster) -> list[str]:
    """Waits until nothing moves, stops all nodes, and compares the states on their disks; a
    sentence for each difference. Raises NotWhole where they do not come to the same index."""
    found = ""
    for _ in range(ATTEMPTS_MAX):
        index = await cluster.same_index(still_secs=STILL_SECS)
        await asyncio.to_thread(_stop, cluster, await cluster.leader())
        held = await asyncio.to_thread(lambda: {one: _held(cluster, one) for one in cluster.nodes})
        found = str(held)
        if len({one.get("index") for one in held.values()}) == 1:
            return compare("disk", index, held)
        cluster.start()
        await cluster.whole()
    raise NotWhole(f"the states on the disks are at different indices: {found}")


def _stop(cluster: LiveCluster, leader: str) -> None:
    """Each node writes its state as it stops. The leader is paused meanwhile, so that it adds no
    entry, and has no majority afterwards."""
    followers = [node for name, node in cluster.nodes.items() if name != leader]
    cluster.pause(leader)
    for node in followers:
        node.ask_to_stop()
    for node in followers:
        node.wait(STOP_SECS)
    cluster.resume(leader)
    cluster.nodes[leader].terminate()


def compare(what: str, index: int, each: dict[str, dict[str, Any]]) -> list[str]:
    """A sentence for each node that does not hold what the first one holds; `each`: by name."""
    (first, wanted), *others = each.items()
    return [
        f"alike: {what} of {name} and {first} differ at index {index}: "
        f"{_first_difference(other, wanted)}"
        for name, other in others
        if other != wanted
    ]


async def _said(cluster: LiveCluster, name: str) -> dict[str, Any]:
    """All tasks by id, and the counts, as the node has them."""
    (stats,) = await cluster.ask(name, GetStats(stale=True), timeout_secs=PAGE_TIMEOUT_SECS)
    found: dict[str, Any] = {"stats": stats._replace(node_id="", leader="")}
    question = ListTasks(limit=PAGE_COUNT, stale=True)
    while True:
        ((tasks, after),) = await cluster.ask(name, question, timeout_secs=PAGE_TIMEOUT_SECS)
        found.update((task.task_id.hex(), task) for task in tasks)
        if after is None:
            return found
        question = question._replace(after=after)


@contextmanager
def opened(cluster: LiveCluster, name: str) -> Iterator[MemberStores]:
    """Opens the databases of a node that does not run."""
    with closing(DataDirectory.open(cluster.nodes[name].folder, name)) as directory:
        stores = directory.open_member_stores(listed=True)
        with closing(stores.log), closing(stores.state):
            yield stores


def _held(cluster: LiveCluster, name: str) -> dict[str, Any]:
    """Index and content of the state on the disk of a node that does not run: the number of its
    pairs and a digest of them."""
    try:
        with opened(cluster, name) as stores:
            digest = hashlib.sha256()
            for chunk in _chunks(stores.state.export()):
                digest.update(chunk)
            loss = {"loss": stores.loss} if stores.loss else {}
            return {"index": stores.state.index, "pairs": digest.hexdigest(), **loss}
    except StorageError as error:
        return {"error": f"{name}: {error}"}


def stored_rows(cluster: LiveCluster) -> Counter[str]:
    """Counts the pages and rows on a node's disk. Call it once the disks have proved equal."""
    counts: Counter[str] = Counter()
    with opened(cluster, next(iter(cluster.nodes))) as stores:
        for key, record in stores.state.iterate(keys.PAGE):
            counts["pages"] += 1
            counts["rows"] += Page.decode(keys.from_u64(key[1:]), record).kept_count
    return counts


def _chunks(export: Any) -> Iterator[bytes]:
    while chunk := export.read(CHUNK_SIZE):
        yield chunk


def _first_difference(one: dict[str, Any], other: dict[str, Any]) -> str:
    for key in sorted({*one, *other}):
        if one.get(key) != other.get(key):
            return f"{key}: {one.get(key)} and {other.get(key)}"
    return "none"
