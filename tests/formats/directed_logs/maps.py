"""Directed logs for maps."""

from taskq.limits import MIB
from taskq.messages import maps
from tests.formats.directed_logs.script import reaches

# An id that is derived from an idempotency key is a UUID of version 8.
KEYED_CHANGE_ID = b"\x80" * 16


@reaches("KEYED_IDS", level=2)
def change_id_is_repeated_with_another_value(log):
    log.apply(maps.SetKey("map", "key", b"1", change_id=KEYED_CHANGE_ID))
    log.apply(maps.SetKey("map", "key", b"2", change_id=KEYED_CHANGE_ID))


@reaches("REFUSED_WRITES_EVICT_NOTHING", level=2)
def write_is_refused_although_a_key_is_evictable(log):
    log.configure(retention_size_max=2_000)
    log.apply(maps.SetKey("map", "lasting", bytes(1_000)))
    log.apply(maps.SetKey("map", "cached", b"1", ttl_ms=60_000, evictable=True))
    log.apply(maps.SetKey("map", "refused", bytes(1_000)))


@reaches("REPEAT_IGNORES_TTL", level=3)
def change_id_is_repeated_with_another_ttl(log):
    log.apply(maps.SetKey("map", "key", b"1", ttl_ms=1_000, change_id=KEYED_CHANGE_ID))
    log.apply(maps.SetKey("map", "key", b"1", ttl_ms=2_000, change_id=KEYED_CHANGE_ID))


@reaches("LARGE_BUDGETS", level=4)
def large_value(log):
    log.configure(result_size_max=2 * MIB)
    log.apply(maps.SetKey("map", "key", bytes(MIB + 1)))
