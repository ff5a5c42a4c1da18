"""Answers queries about maps, the cluster's named key-value stores.

An expired pair may still be stored, but is never returned.
"""

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import ENTRY_SIZE_MAX, LIST_SCAN_MAX
from taskq.machine.live.scope import KeyScope, prefix_of
from taskq.machine.live.state import State
from taskq.machine.maps.memory import HEAD, Maps, place_of, size_of
from taskq.machine.records.record import unpack
from taskq.messages.maps import (
    FoundKeys,
    GetKeys,
    KeyPage,
    ListKeys,
    ListMaps,
    MapPage,
    MapView,
    Pair,
)

# The maximum number of bytes in one answer. The first pair is returned even if it is larger.
ANSWER_SIZE_MAX = ENTRY_SIZE_MAX


def get_keys(state: State, question: GetKeys, _scope: KeyScope | None = None) -> FoundKeys:
    """Returns the requested pairs whose versions are above `newer_than`.

    If the values are too large for one answer, the remaining keys are skipped. The answer's
    `looked_at` says how many keys were examined.
    """
    pairs = []
    size = 0
    looked_at = 0
    for key in question.keys:
        pair = state.memory(Maps).find(place_of(question.map, key))
        if pair is not None:
            size += len(pair.value)
            is_first_key = looked_at == 0
            if size > ANSWER_SIZE_MAX and not is_first_key:
                break
            if pair.version > question.newer_than and pair.lives(state.elapsed):
                pairs.append(Pair(key, pair.value, pair.version))
        looked_at += 1
    # `state.token` is the counter from which versions are assigned.
    return FoundKeys(pairs, looked_at, state.token, state.memory(Maps).count_of(question.map))


def list_keys(state: State, question: ListKeys, _scope: KeyScope | None = None) -> KeyPage:
    """Returns a page of a map's pairs, sorted by key."""
    pairs: list[Pair] = []
    if not state.memory(Maps).count_of(question.map):
        return KeyPage(pairs, None)  # This avoids a slow scan over deleted records.
    prefix_size = len(place_of(question.map))
    size = 0
    last_key = None
    after = None if question.after is None else place_of(question.map, question.after)
    stored = state.memory(Maps).scan(place_of(question.map, question.prefix), after)
    for scanned_count, (place, pair) in enumerate(stored):
        size += size_of(place, pair.value)
        is_too_large = size > ANSWER_SIZE_MAX and scanned_count > 0
        if len(pairs) == question.limit or scanned_count == LIST_SCAN_MAX or is_too_large:
            return KeyPage(pairs, after=last_key)
        last_key = place[prefix_size:].decode()
        if pair.lives(state.elapsed):
            pairs.append(Pair(last_key, pair.value, pair.version))
    return KeyPage(pairs, None)


def list_maps(state: State, question: ListMaps, scope: KeyScope | None = None) -> MapPage | Refusal:
    """Returns a page of the maps that the caller's API key may see, sorted by name.

    Refuses with `PERMISSION_DENIED` if the scan reaches its bound without finding a visible map.
    The cursor for the next page would otherwise reveal the name of a hidden map.
    """
    prefix = prefix_of(scope)
    # If the API key may see every map with this prefix, read one page, plus one map to detect a
    # further page. Otherwise, read more, because some maps will be filtered out.
    covers_all = scope is None or scope.pattern == prefix + "*"
    count_max = question.limit + 1 if covers_all else LIST_SCAN_MAX
    after = HEAD + (question.after or "").encode()
    records = state.view.scan(HEAD + prefix.encode(), after, count_max)
    views = [MapView(key.removeprefix(HEAD).decode(), *unpack(record)) for key, record in records]
    if scope is not None:
        views = [view for view in views if scope.covers(view.map)]
    is_last_page = len(views) <= question.limit and len(records) < count_max
    if is_last_page:
        return MapPage(views, None)
    if not views:
        text = "too many maps are outside the key's pattern: use a key for all queues"
        return refuse(ErrorCode.PERMISSION_DENIED, text)
    del views[question.limit :]
    return MapPage(views, views[-1].map)


def awaited(state: State, question: GetKeys | ListKeys) -> list[bytes]:
    """Returns the places that a long-polling query waits for, or [] if it can be answered now.

    The node runs the query again when one of these places appears in `State.written`.
    """
    if isinstance(question, ListKeys):
        page = list_keys(state, question._replace(limit=1))
        if page.pairs or page.after:
            return []
        return [place_of(question.map)]
    found = get_keys(state, question)
    if found.pairs or found.looked_at < len(question.keys):
        return []
    return [place_of(question.map, key) for key in dict.fromkeys(question.keys)]
