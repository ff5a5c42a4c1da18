"""Questions about maps, and what those that wait are waiting for."""

from __future__ import annotations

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

# Bytes that one answer reads. Its first pair may be larger.
ANSWER_SIZE_MAX = ENTRY_SIZE_MAX


def get_keys(state: State, question: GetKeys, _scope: KeyScope | None = None) -> FoundKeys:
    """The keys that live and are new enough."""
    pairs, size, looked_at = [], 0, 0
    for key in question.keys:
        pair = state.memory(Maps).find(place_of(question.map, key))
        if pair is not None:
            size += len(pair.value)
            if size > ANSWER_SIZE_MAX and looked_at:
                break
            if pair.version > question.newer_than and pair.lives(state.elapsed):
                pairs.append(Pair(key, pair.value, pair.version))
        looked_at += 1
    return FoundKeys(pairs, looked_at, state.token, state.memory(Maps).count_of(question.map))


def list_keys(state: State, question: ListKeys, _scope: KeyScope | None = None) -> KeyPage:
    """A page of the keys that live."""
    pairs: list[Pair] = []
    if not state.memory(Maps).count_of(question.map):
        return KeyPage(pairs, None)  # spares a walk over deleted records
    start, size, key = len(place_of(question.map)), 0, None
    after = None if question.after is None else place_of(question.map, question.after)
    found = state.memory(Maps).scan(place_of(question.map, question.prefix), after)
    for seen, (place, pair) in enumerate(found):
        size += size_of(place, pair.value)
        if (
            len(pairs) == question.limit
            or seen == LIST_SCAN_MAX
            or (size > ANSWER_SIZE_MAX and seen)
        ):
            return KeyPage(pairs, key)
        key = place[start:].decode()
        if pair.lives(state.elapsed):
            pairs.append(Pair(key, pair.value, pair.version))
    return KeyPage(pairs, None)


def list_maps(state: State, question: ListMaps, scope: KeyScope | None = None) -> MapPage | Refusal:
    """A page of maps. Refused: PERMISSION_DENIED, if the page could only end with the name of a
    map that a limited key may not see."""
    prefix = prefix_of(scope)
    covers_all = scope is None or scope.pattern == prefix + "*"
    count_max = question.limit + 1 if covers_all else LIST_SCAN_MAX
    after = HEAD + (question.after or "").encode()
    found = state.view.scan(HEAD + prefix.encode(), after, count_max)
    views = [MapView(key[1:].decode(), *unpack(record)) for key, record in found]
    if scope is not None:
        views = [view for view in views if scope.covers(view.map)]
    if len(views) <= question.limit and len(found) < count_max:
        return MapPage(views, None)
    if not views:
        text = "too many maps are outside the key's pattern: use a key for all queues"
        return refuse(ErrorCode.PERMISSION_DENIED, text)
    del views[question.limit :]
    return MapPage(views, views[-1].map)


def awaited(state: State, question: GetKeys | ListKeys) -> list[bytes]:
    """What must come up in `State.written` before the question has an answer. Empty if it has one
    now."""
    if isinstance(question, ListKeys):
        page = list_keys(state, question._replace(limit=1))
        return [] if page.pairs or page.after else [place_of(question.map)]
    found = get_keys(state, question)
    if found.pairs or found.looked_at < len(question.keys):
        return []
    return [place_of(question.map, key) for key in dict.fromkeys(question.keys)]
