"""Maps in the machine. After each entry the state adds up, and a machine that restarts before
every entry has given the same answer and holds the same bytes."""

import random
from typing import Any

import pytest

from cluster.server.access.scope import Scope, refusal_of
from taskq.commands import Advance, Configure, RaiseLevel, SkipTokens
from taskq.limits import MIB
from taskq.machine.account import Account
from taskq.machine.machine import Machine
from taskq.machine.maps.memory import Maps
from taskq.machine.maps.questions import awaited
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.view import MemoryView
from taskq.messages.maps import (
    AddToKey,
    ClearMap,
    DeleteKey,
    GetKeys,
    ListKeys,
    ListMaps,
    SetKey,
    appended_key,
)
from taskq.results import U63

ONE, TWO = b"1" * 16, b"2" * 16


def mistakes(values: dict[bytes, bytes]) -> list[str]:
    account = Account()
    for key in sorted(values):
        account.take(key, values[key])
    return list(account.mistakes())


class Rig:
    def __init__(self, **settings: int) -> None:
        self.view, self._twin = MemoryView(), MemoryView()
        self.machine = Machine(self.view)
        self.ask = self.machine.ask
        self.elapsed = 0
        self.do(RaiseLevel(2), Configure(settings))

    def do(self, *commands: Any) -> Any:
        entry = encode_entry(self.elapsed, 1_000 + self.elapsed, commands, 2)
        self.applied = self.machine.apply(entry)
        assert Machine(self._twin).apply(entry) == self.applied
        assert self._twin.values == self.view.values
        assert mistakes(self.view.values) == []
        return self.applied.results[-1]

    def pass_time(self, milliseconds: int) -> None:
        self.elapsed += milliseconds
        while self.machine.next_due()[0] <= self.elapsed:
            self.do(Advance())

    def content(self, name: str = "m") -> dict[str, bytes]:
        return {pair.key: pair.value for pair in self.ask(ListKeys(name, limit=1000)).pairs}


def test_conditions() -> None:
    rig = Rig()
    changed, first = rig.do(SetKey("m", "k", b"a", if_version=0))
    assert changed
    assert rig.do(SetKey("m", "k", b"b", if_version=0)) == (False, first)
    second = rig.do(SetKey("m", "k", b"", if_version=first)).version
    assert rig.do(DeleteKey("m", "k", first)) == (False, second)
    assert rig.content() == {"k": b""}
    assert rig.do(DeleteKey("m", "k", second)) == (True, 0)
    assert rig.do(SetKey("m", "k", b"c", if_version=second)) == (False, 0)
    rig.do(SkipTokens(1_000))
    assert rig.do(SetKey("m", "k", b"d")).version > second + 1_000


@pytest.mark.parametrize(
    "change",
    [
        SetKey("m", "k", b"5"),
        SetKey("m", "new", b"5", if_version=0),
        SetKey("m", None, b"5"),
        AddToKey("m", "k", 4),
        DeleteKey("m", "k"),
        DeleteKey("m", "later"),
        ClearMap("m"),
    ],
)
def test_a_repeat_is_answered_alike_and_undoes_nothing(change: Any) -> None:
    rig = Rig()
    change = change._replace(change_id=ONE)
    answer = rig.do(SetKey("m", "k", b"1"), change)
    rig.do(SetKey("m", "k", b"7"), SetKey("m", "later", b"8"))
    before = rig.content()
    rig.pass_time(599_000)
    assert rig.do(change) == answer
    assert rig.content() == before


def test_an_id_counts_only_for_its_map_and_command() -> None:
    rig = Rig()
    rig.do(SetKey("m", "k", b"1", change_id=ONE))
    assert rig.do(AddToKey("m", "k", change_id=ONE)).sum == 2
    assert rig.do(AddToKey("other", "k", change_id=ONE)).sum == 1


def test_a_counter_keeps_its_first_ttl_and_ends_before_it_is_removed() -> None:
    rig = Rig()
    rig.do(AddToKey("m", "k", 5, 1_000))
    rig.elapsed = 999
    assert rig.do(AddToKey("m", "k", -7, 1_000)).sum == -2
    rig.elapsed = 1_000
    assert rig.do(AddToKey("m", "k")).sum == 1


@pytest.mark.parametrize("value", [b"", b"1.5", b"1_0", b" 1", b"9" * 5_000, b"%d" % U63], ids=len)
def test_what_cannot_be_added_to(value: bytes) -> None:
    rig = Rig()
    assert rig.do(SetKey("m", "k", value), AddToKey("m", "k")).code == "WRONG_STATE"
    assert rig.content() == {"k": value}


def test_full_maps_evict_then_refuse_and_still_delete() -> None:
    rig = Rig(retention_size_max=3_500, result_size_max=1_000)
    large = bytes(1_000)
    assert rig.do(SetKey("m", "k", large + b"!")).code == "PAYLOAD_TOO_LARGE"
    rig.do(
        SetKey("m", "lock", large, 1),
        SetKey("m", "late", large, 9, evictable=True),
        SetKey("m", "soon", large, 5, evictable=True),
        SetKey("m", "a", large),
    )
    assert set(rig.content()) == {"lock", "late", "a"}
    last = SetKey("m", "c", large, change_id=ONE)
    assert rig.do(SetKey("m", "b", large), last).code == "QUEUE_FULL"
    assert rig.do(DeleteKey("m", "a", change_id=TWO), last).changed
    rig.do(*(DeleteKey("m", "none", change_id=bytes([n]) * 16) for n in range(200)))
    assert rig.machine.state.memory(Maps).size < 3_600


def test_answers_and_clearing_are_bounded() -> None:
    rig = Rig()
    rig.do(*(SetKey("m", key, bytes(MIB)) for key in "abcdef"))
    assert rig.ask(GetKeys("m", list("xabcdef"))).looked_at == 5
    assert rig.ask(ListKeys("m")).after == "c"
    assert rig.ask(ListKeys("m", after="c")).after is None
    assert rig.do(ClearMap("m")) == (4, True)
    assert rig.do(ClearMap("m")) == (2, False)


def test_a_question_awaits_what_a_change_names() -> None:
    rig = Rig()
    version = rig.do(SetKey("m", "k", b"1"), SetKey("s", None, b"1")).version
    for question, change in (
        (GetKeys("m", ["k", "x", "k"], version), AddToKey("m", "k")),
        (ListKeys("s", after=appended_key(version)), SetKey("s", None, b"2")),
    ):
        places = awaited(rig.machine.state, question)
        rig.do(change)
        assert set(places) & set(rig.applied.written)
        assert awaited(rig.machine.state, question) == []
        assert {pair.value for pair in rig.ask(question).pairs} == {b"2"}


def test_a_limited_key_has_only_its_maps() -> None:
    rig, scope = Rig(), Scope("*.shop")
    rig.do(*(SetKey(name, "k", b"") for name in ("a.shop", "b", "c.shop", "d")))
    changes = SetKey("b", "k", b""), AddToKey("b", "k"), DeleteKey("b", "k"), ClearMap("b")
    for message in (*changes, GetKeys("b", ["k"]), ListKeys("b")):
        assert refusal_of(scope, rig.machine, message).code == "PERMISSION_DENIED"
        assert refusal_of(scope, rig.machine, message._replace(map="a.shop")) is None
    first = rig.ask(ListMaps(limit=1), scope)
    second = rig.ask(ListMaps(first.after, 1), scope)
    assert [view.map for view in first.maps + second.maps] == ["a.shop", "c.shop"]
    assert (first.after, second.after) == ("a.shop", None)


def test_every_missing_record_is_found() -> None:
    rig = Rig()
    rig.do(SetKey("m", "a", b"", 5, None, True, ONE), AddToKey("n", "b"), AddToKey("n", "c", 1, 7))
    values = rig.view.values
    for missing in (key for key in values if key[:1] in b"MNOP"):
        assert mistakes({key: values[key] for key in values if key != missing}), missing


@pytest.mark.lengthy
def test_random_changes_against_a_dictionary_and_nothing_is_left() -> None:
    rig, chance = Rig(dedup_window_ms=30), random.Random(1)
    model: dict[tuple[str, str], tuple[int, float]] = {}
    for _ in range(500):
        name, key = at = chance.choice(["m", "m.", "mm"]), chance.choice(["\0", "a", "a\1", "é"])
        ttl, change_id = chance.choice([None, 5, 50]), chance.randbytes(16)
        deadline = rig.elapsed + (ttl or float("inf"))
        act = chance.randrange(4)
        if act == 0:
            rig.do(SetKey(name, key, b"10", ttl, None, ttl == 5, change_id))
            model[at] = 10, deadline
        elif act == 1:
            number, deadline = model.get(at, (0, deadline))
            model[at] = number + 1, deadline
            assert rig.do(AddToKey(name, key, 1, ttl, change_id)).sum == number + 1
        elif act == 2:
            assert rig.do(DeleteKey(name, key, None, change_id)).changed == bool(model.pop(at, 0))
        else:
            rig.elapsed += chance.randrange(10)
            rig.do(Advance(chance.choice([1, 100])))
            model = {one: held for one, held in model.items() if held[1] > rig.elapsed}
        assert rig.content(name) == {k: b"%d" % v[0] for (n, k), v in model.items() if n == name}
    rig.do(*(ClearMap(view.map) for view in rig.ask(ListMaps()).maps))
    rig.pass_time(50)
    assert [key for key in rig.view.values if key[:1] in b"MNOP"] == [b"N"]
    assert rig.machine.state.memory(Maps).size == 0
