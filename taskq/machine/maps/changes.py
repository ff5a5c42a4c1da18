"""Handles the commands that change maps, the cluster's named key-value stores.

Each write gives its pair a new version. Versions come from the counter of lease tokens, which keeps
growing even after a backup is restored.

A command with a `change_id` leaves a *receipt*, which stores the reply for a limited time. A client
that has lost the reply can therefore send the command again. The repeat does not add an amount
twice, and does not overwrite a later change by another client.

A `change_id` may be derived from a user's idempotency key. From feature level 3 on, reusing such a
key for a different command is refused. To detect the reuse, the receipt also stores a checksum of
the command, called its *fingerprint*.
"""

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
# Even if maps are full, a value may be overwritten with one that is no larger. Such writes still
# add receipts, so this exception ends once maps exceed their size limit by 1/16.
_RECEIPTS_DIVISOR = 16
# An upper bound on the bytes that a receipt needs for its change id, reply and fingerprint.
_RECEIPT_SIZE = 37
# A change id that is derived from an idempotency key is a UUID of this version.
_KEYED_UUID_VERSION = 8
_NUMBER = re.compile(rb"-?[0-9]{1,19}")


def once(change: Callable[[State, Any], Any]) -> Callable[[State, Any], Any]:
    """Wraps a command handler, so that a repeated command is answered from its receipt."""

    def handle(state: State, command: Any) -> Any:
        if command.change_id is None:
            return change(state, command)
        maps = state.memory(Maps)
        message = MESSAGE_OF[type(command)]
        # Receipts are stored as pairs of the map with the empty name.
        place = place_of("", command.map) + bytes((0, message.code)) + command.change_id
        receipt = maps.find(place)
        if receipt is not None:
            return _answer_repeat(state, command, message.reply, receipt)
        token_before = state.token
        size_before = maps.size
        reply = change(state, command)
        if type(reply) is Refusal:
            return reply
        # If maps are full, only a command that changed something gets a receipt. Commands that
        # change nothing still succeed, so their receipts could pile up without a bound.
        has_changed = state.token != token_before or maps.size != size_before
        # Small and large pairs have separate size budgets. Receipts count as small pairs.
        has_room = maps.small.size < state.settings.retention_size_max
        if has_changed or has_room:
            state.token += 1
            # The receipt lasts for the deduplication window, and at least 1 ms.
            deadline = max(state.window_end(state.elapsed), state.elapsed + 1)
            fingerprint = _fingerprint(state, _without_ttl(state, command))
            value = pack(*reply, *fingerprint)
            maps.store(place, StoredPair(state.token, deadline, evictable=False, value=value))
        return reply

    return handle


def _answer_repeat(state: State, command: Any, reply_type: Any, receipt: StoredPair) -> Any:
    """Returns the stored reply, or a refusal if the receipt belongs to a different command."""
    # A receipt has the fields of the reply, followed by the command's fingerprint, if any.
    fields = unpack(receipt.value)
    reply_length = len(reply_type._fields)
    stored_fingerprint = list(fields[reply_length:])
    # The receipt may have been written at feature level 3, when the fingerprint included the TTL.
    accepted = [_fingerprint(state, command), _fingerprint(state, _without_ttl(state, command))]
    if stored_fingerprint and stored_fingerprint not in accepted:
        return refuse(ErrorCode.ALREADY_EXISTS, ANOTHER_BODY)
    return reply_type(*fields[:reply_length])


def _without_ttl(state: State, command: Any) -> Any:
    """Returns the command with its TTL set to 0, from feature level 4 on.

    A repeat may have a different TTL, because clients can recompute the TTL for each attempt.
    """
    has_ttl = getattr(command, "ttl_ms", None) is not None
    if has_ttl and state.runs(levels.REPEAT_IGNORES_TTL):
        return command._replace(ttl_ms=0)
    return command


def _fingerprint(state: State, command: Any) -> list[int]:
    """Returns a list with the command's checksum if it has an idempotency key, or an empty list.

    With any other change id, the first command wins and later ones are not compared with it. The
    Celery integration relies on that.
    """
    if state.runs(levels.KEYED_IDS):
        uuid_version = command.change_id[6] >> 4  # A UUID has its version in these four bits.
        if uuid_version == _KEYED_UUID_VERSION:
            return [zlib.crc32(pack(*command))]
    return []


def set_key(state: State, command: SetKey) -> KeyChanged | Refusal:
    """Stores a value. If the command has no key, appends the value under a generated key.

    May refuse with `INVALID_REQUEST`, `PAYLOAD_TOO_LARGE` or `QUEUE_FULL`.
    """
    size_max = min(state.settings.result_size_max, CONTENT_SIZE_MAX)
    if len(command.value) > size_max:
        text = f"value: {len(command.value)} bytes exceed result_size_max ({size_max})"
        return refuse(ErrorCode.PAYLOAD_TOO_LARGE, text)
    if command.evictable and command.ttl_ms is None:
        return refuse(ErrorCode.INVALID_REQUEST, "evictable: requires a TTL")
    # A generated key is derived from the version that `_write` is about to assign.
    place = place_of(command.map, command.key or appended_key(state.token + 1))
    if command.if_version is not None:
        old = _find_unexpired(state, place)
        version = 0 if old is None else old.version
        if version != command.if_version:
            return KeyChanged(changed=False, version=version)
    is_large = len(command.value) > SMALL_SIZE_MAX and state.runs(levels.LARGE_BUDGETS)
    deadline = _deadline(state, command.ttl_ms)
    pair = StoredPair(0, deadline, command.evictable, command.value, is_large)
    refusal = _write(state, command.map, place, pair)  # This assigns the version.
    return refusal or KeyChanged(changed=True, version=state.token)


def add_to_key(state: State, command: AddToKey) -> Added | Refusal:
    """Adds an amount to an integer value. A missing key counts as 0.

    May refuse with `WRONG_STATE` or `QUEUE_FULL`.
    """
    place = place_of(command.map, command.key)
    old = _find_unexpired(state, place)
    if old is None:
        deadline = _deadline(state, command.ttl_ms)
        old = StoredPair(version=0, deadline=deadline, evictable=False, value=b"0")
    if _NUMBER.fullmatch(old.value) is None:
        return refuse(ErrorCode.WRONG_STATE, "the value of the key is not an integer")
    total = int(old.value) + command.amount
    if abs(total) > U63:
        return refuse(ErrorCode.WRONG_STATE, f"the sum would not be within -{U63}..{U63}")
    refusal = _write(state, command.map, place, old._replace(value=b"%d" % total))
    return refusal or Added(total)


def delete_key(state: State, command: DeleteKey) -> KeyChanged:
    """Deletes a key. This is never refused, because it frees capacity."""
    place = place_of(command.map, command.key)
    old = _find_unexpired(state, place)
    if old is None:
        return KeyChanged(changed=False, version=0)
    if command.if_version not in (None, old.version):
        return KeyChanged(changed=False, version=old.version)
    state.memory(Maps).remove(place, old)
    state.note_deletion()
    return KeyChanged(changed=True, version=0)


def clear_map(state: State, command: ClearMap) -> Cleared:
    """Deletes a bounded number of a map's keys. The reply says whether more keys are left."""
    maps = state.memory(Maps)
    deleted = 0
    size_before = maps.size
    for place, pair in maps.scan(place_of(command.map), after=None):
        maps.remove(place, pair)
        deleted += 1
        if deleted == ADVANCE_LIMIT or size_before - maps.size >= ENTRY_SIZE_MAX:
            break
    if deleted:
        state.note_deletion()
    return Cleared(deleted, more=maps.count_of(command.map) > 0)


def _find_unexpired(state: State, place: bytes) -> StoredPair | None:
    """Returns the pair at a place, or None if it is missing or has expired."""
    pair = state.memory(Maps).find(place)
    if pair is None or not pair.lives(state.elapsed):
        return None
    return pair


def _deadline(state: State, ttl_ms: int | None) -> int:
    return 0 if ttl_ms is None else state.elapsed + ttl_ms


def _write(state: State, name: str, place: bytes, pair: StoredPair) -> Refusal | None:
    """Stores a pair under the next version, evicting others if necessary, or returns a refusal."""
    maps = state.memory(Maps)
    size_max = state.settings.retention_size_max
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
    # Wake the queries that wait for this key, or for any key of this map.
    state.written.update((place, place_of(name)))
    return None


def _make_room(state: State, budget: Budget, place: bytes, size: int) -> bool:
    """Frees capacity for a pair of `size` bytes. If it cannot, evicts nothing and returns False."""
    maps = state.memory(Maps)
    size_max = state.settings.retention_size_max
    if budget.size + size <= size_max:
        return True
    old = maps.find(place)
    growth = size
    if old is not None and maps.budget_of(old) is budget:
        growth -= size_of(place, old.value)
    excess = budget.size + growth - size_max
    if excess <= 0:
        return True
    # Maps may already exceed the limit, because of receipts or because the limit was lowered. The
    # write is therefore only required to free the bytes that it adds itself.
    receipt_size = OVERHEAD_SIZE + len(place) + _RECEIPT_SIZE
    required = min(excess, growth + receipt_size)
    if growth <= 0 and excess <= size_max // _RECEIPTS_DIVISOR:
        # See `_RECEIPTS_DIVISOR`.
        required = 0
    # As optional clean-up, also try to free the rest of the excess.
    wanted = excess
    if state.spare_work <= 0:  # This log entry has used up its allowance for optional clean-up.
        wanted = max(required, 1)  # Even if no bytes are required, try to evict one pair.
    # Each pair takes at least `OVERHEAD_SIZE` bytes, so this is an upper estimate.
    optional_evictions = (wanted - required) // OVERHEAD_SIZE
    state.spare_work -= min(optional_evictions, ADVANCE_LIMIT)
    if size > size_max:
        return False
    return maps.make_room(budget, state.elapsed, place, required, wanted)
