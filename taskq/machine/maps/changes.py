"""The commands that change maps.

A change with an id leaves a receipt for the repeat window. So a client whose answer was lost can
send it again: nothing is added twice, and a later change by another client is not undone.
From feature level 3 on, another change with the same idempotency key is refused. From level 4 on,
its TTL does not count, because a client may compute that anew for each attempt.

Versions are drawn from the tokens of leases, which go on growing after a restore, too.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable
from typing import Any

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import ADVANCE_LIMIT, CONTENT_SIZE_MAX, ENTRY_SIZE_MAX, SMALL_SIZE_MAX
from taskq.machine.live.state import State
from taskq.machine.maps import legacy
from taskq.machine.maps.memory import OVERHEAD_SIZE, Budget, Maps, StoredPair, place_of, size_of
from taskq.machine.records.record import pack, unpack
from taskq.messages.keyed_ids import ANOTHER_BODY
from taskq.messages.maps import (
    Added,
    AddToKey,
    Cleared,
    ClearMap,
    DeleteKey,
    KeyChanged,
    SetKey,
    appended_key,
)
from taskq.registry import MESSAGE_OF
from taskq.results import U63

RETRY_AFTER_MS = 1_000
# A write that adds no bytes still leaves a receipt. Receipts may pass the limit by this part of it.
_RECEIPTS_DIVISOR = 16
# What a receipt has at most beyond the place of its pair: the id of the change, the answer, and the
# fingerprint.
_RECEIPT_SIZE = 37
_NUMBER = re.compile(rb"-?[0-9]{1,19}")


def once(change: Callable[[State, Any], Any]) -> Callable[[State, Any], Any]:
    """The handler that carries out a change, or answers its repeat from the receipt."""

    def handle(state: State, command: Any) -> Any:
        if command.change_id is None:
            return change(state, command)
        maps, row = state.memory(Maps), MESSAGE_OF[type(command)]
        place = place_of("", command.map) + bytes((0, row.code)) + command.change_id
        if (receipt := maps.find(place)) is not None:
            assert row.reply is not None
            fields = unpack(receipt.value)
            count = len(row.reply._fields)  # type: ignore[attr-defined]
            # The receipt may be of an earlier level.
            forms = [_fingerprint(state, one) for one in (command, _lasting(state, command))]
            if fields[count:] and list(fields[count:]) not in forms:
                return refuse(ErrorCode.ALREADY_EXISTS, ANOTHER_BODY)
            return row.reply(*fields[:count])
        before = state.token, maps.size
        reply = change(state, command)
        if type(reply) is Refusal:
            return reply
        # Commands that change nothing are never refused. Their receipts must not pass the limit.
        has_room = maps.small.size < state.settings.retention_size_max
        if (state.token, maps.size) != before or has_room:
            state.token += 1
            deadline = max(state.window_end(state.elapsed), state.elapsed + 1)
            kept = [*reply, *_fingerprint(state, _lasting(state, command))]
            maps.store(place, StoredPair(state.token, deadline, False, pack(*kept)))
        return reply

    return handle


def _lasting(state: State, command: Any) -> Any:
    """The part of a change that a repeat must have, too."""
    has_ttl = getattr(command, "ttl_ms", None) is not None
    return (
        command._replace(ttl_ms=0) if has_ttl and state.runs(levels.REPEAT_IGNORES_TTL) else command
    )


def _fingerprint(state: State, command: Any) -> list[int]:
    """What tells a repeat from another change, if the id is a UUIDv8, as that of an idempotency
    key is. With other ids the first change counts: Celery relies on that."""
    is_checked = state.runs(levels.KEYED_IDS) and command.change_id[6] >> 4 == 8
    return [zlib.crc32(pack(*command))] if is_checked else []


def set_key(state: State, command: SetKey) -> KeyChanged | Refusal:
    """Refused: INVALID_REQUEST, PAYLOAD_TOO_LARGE, QUEUE_FULL."""
    size_max = min(state.settings.result_size_max, CONTENT_SIZE_MAX)
    if len(command.value) > size_max:
        text = f"value: {len(command.value)} bytes exceed result_size_max ({size_max})"
        return refuse(ErrorCode.PAYLOAD_TOO_LARGE, text)
    if command.evictable and command.ttl_ms is None:
        return refuse(ErrorCode.INVALID_REQUEST, "evictable: requires a TTL")
    place = place_of(command.map, command.key or appended_key(state.token + 1))
    if command.if_version is not None:
        old = _living(state, place)
        version = 0 if old is None else old.version
        if version != command.if_version:
            return KeyChanged(False, version)
    is_large = len(command.value) > SMALL_SIZE_MAX and state.runs(levels.LARGE_BUDGETS)
    deadline = _deadline(state, command.ttl_ms)
    pair = StoredPair(0, deadline, command.evictable, command.value, is_large)
    return _write(state, command.map, place, pair) or KeyChanged(True, state.token)


def add_to_key(state: State, command: AddToKey) -> Added | Refusal:
    """Refused: WRONG_STATE, QUEUE_FULL."""
    place = place_of(command.map, command.key)
    old = _living(state, place) or StoredPair(0, _deadline(state, command.ttl_ms), False, b"0")
    if _NUMBER.fullmatch(old.value) is None:
        return refuse(ErrorCode.WRONG_STATE, "the value of the key is not an integer")
    total = int(old.value) + command.amount
    if abs(total) > U63:
        return refuse(ErrorCode.WRONG_STATE, f"the sum would not be within -{U63}..{U63}")
    return _write(state, command.map, place, old._replace(value=b"%d" % total)) or Added(total)


def delete_key(state: State, command: DeleteKey) -> KeyChanged:
    """Never refused: it makes room."""
    place = place_of(command.map, command.key)
    old = _living(state, place)
    if old is None:
        return KeyChanged(False, 0)
    if command.if_version not in (None, old.version):
        return KeyChanged(False, old.version)
    state.memory(Maps).remove(place, old)
    return KeyChanged(True, 0)


def clear_map(state: State, command: ClearMap) -> Cleared:
    """Deletes as many keys as one entry should read."""
    maps, deleted = state.memory(Maps), 0
    size_before = maps.size
    for place, pair in maps.scan(place_of(command.map), None):
        maps.remove(place, pair)
        deleted += 1
        if deleted == ADVANCE_LIMIT or size_before - maps.size >= ENTRY_SIZE_MAX:
            break
    return Cleared(deleted, maps.count_of(command.map) > 0)


def _living(state: State, place: bytes) -> StoredPair | None:
    pair = state.memory(Maps).find(place)
    return pair if pair is not None and pair.lives(state.elapsed) else None


def _deadline(state: State, ttl_ms: int | None) -> int:
    return 0 if ttl_ms is None else state.elapsed + ttl_ms


def _write(state: State, name: str, place: bytes, pair: StoredPair) -> Refusal | None:
    """Stores a pair under the next version, if there is room or evictable pairs give way."""
    maps, size_max = state.memory(Maps), state.settings.retention_size_max
    budget = maps.budget_of(pair)
    size = size_of(place, pair.value)
    if state.lacks(levels.REFUSED_WRITES_EVICT_NOTHING):
        has_room = legacy.make_room(state, place, size)
    else:
        has_room = _make_room(state, budget, place, size)
    if not has_room:
        text = f"maps use {budget.size} bytes; the limit is {size_max} (retention_max_bytes)"
        return refuse(ErrorCode.QUEUE_FULL, text, RETRY_AFTER_MS)
    state.token += 1
    maps.store(place, pair._replace(version=state.token))
    state.written.update((place, place_of(name)))
    return None


def _make_room(state: State, budget: Budget, place: bytes, size: int) -> bool:
    """Makes room for a pair of `size` bytes, or changes nothing and returns False."""
    maps, size_max = state.memory(Maps), state.settings.retention_size_max
    if budget.size + size <= size_max:
        return True
    old = maps.find(place)
    growth = size
    if old is not None and maps.budget_of(old) is budget:
        growth -= size_of(place, old.value)
    excess = budget.size + growth - size_max
    if excess <= 0:
        return True
    # Maps may be above the limit already: by receipts, or because the limit was lowered. Then a
    # write is accepted if they do not grow by it.
    receipt_size = OVERHEAD_SIZE + len(place) + _RECEIPT_SIZE
    least = min(excess, growth + receipt_size)
    if growth <= 0 and excess <= size_max // _RECEIPTS_DIVISOR:
        least = 0
    if state.spare_work <= 0:  # later entries go on towards the limit
        excess = max(least, 1)
    state.spare_work -= min((excess - least) // OVERHEAD_SIZE, ADVANCE_LIMIT)
    return size <= size_max and maps.make_room(budget, state.elapsed, place, least, excess)
