"""Makes most seeds store their plain tasks in pages, and counts what happens to the rows.

Real nodes use pages, and filters of the stored ids, only under a backlog. That is far larger than
the load of a simulation.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

from chaos.sim.world import World
from cluster.replication.state import overlay
from taskq.machine.records import keys
from taskq.machine.store.pages import cache, payloads, rows
from taskq.machine.store.pages.page import DONE, GONE, Page

PAGES_CHANCE = 0.7
ROW_COUNTS = (3, 8, 64)
# The limits of the caches in half of these seeds. A node then reads its pages again and again.
SMALL_CACHED_ROW_COUNT = 20
SMALL_CACHE_SIZE = 2_000


@contextmanager
def pages_without_backlog(world: World) -> Iterator[None]:
    """Sets the limits of pages and filters for this seed."""
    chance = world.generator("pages")
    with ExitStack() as stack:
        if chance.random() < PAGES_CHANCE:
            stack.enter_context(patch.object(rows, "CLUSTER_READY_MIN", 0))
            stack.enter_context(patch.object(rows, "ROWS_PER_PAGE_MAX", chance.choice(ROW_COUNTS)))
        if chance.random() < 0.5:
            stack.enter_context(patch.object(cache, "CACHED_ROW_COUNT_MAX", SMALL_CACHED_ROW_COUNT))
            stack.enter_context(patch.object(payloads, "CACHE_SIZE_MAX", SMALL_CACHE_SIZE))
        if chance.random() < 0.5:
            stack.enter_context(patch.object(overlay, "BUSY_COUNT", 1))
        yield


def count_rows(world: World, values: dict[bytes, bytes]) -> None:
    """Counts the pages and rows in the state at the end of a simulation."""
    for key, record in values.items():
        if key.startswith(keys.PAGE):
            page = Page.decode(keys.from_u64(key[1:]), record)
            world.counts["pages"] += 1
            world.counts["rows completed"] += page.states.count(DONE)
            world.counts["rows evicted or removed"] += page.states.count(GONE)
