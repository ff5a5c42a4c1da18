"""A leader raises the level to the floor by itself, and further only if all members can run it."""

from types import SimpleNamespace
from typing import Any

import pytest

from cluster.replication.feature_level import (
    FIRST_NO_OP,
    FOUNDING_SECS,
    FeatureLevel,
    highest_common,
    too_early,
    unfit,
)
from cluster.replication.links.build import OtherVersionNeeded, refuse_cluster, refuse_state
from cluster.replication.state.applier import Applier
from cluster.replication.status import builds
from taskq.commands import RaiseLevel, ResumeQueue
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.levels import LEVEL_FLOOR, LEVEL_MAX, Build
from taskq.machine.machine import Machine
from taskq.machine.records import keys
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.record import pack
from taskq.machine.records.view import MemoryView
from taskq.messages.flow import PutLimit
from taskq.registry import LATER
from tests.unit.replication.disk import Disk, MemoryState

NEXT = LEVEL_FLOOR + 1
OLD = Build("1.0", 1, LEVEL_FLOOR)
NEW = Build("2.0", 1, NEXT)
NEWEST = Build("3.0", 1, NEXT + 1)
LATER_NO_OP = FIRST_NO_OP + 1
NOT_LEADING = refuse(ErrorCode.NO_LEADER, "this node leads no more")


class Rig:
    """A leader's level over a machine. What it proposes is applied at once, unless `holding`."""

    def __init__(self, *builds: Build | None, level: int = LEVEL_FLOOR) -> None:
        self.machine = Machine(MemoryView(), NEWEST.level_max)
        self.apply(RaiseLevel(level))
        self.builds = {f"n{number}": build for number, build in enumerate(builds, 1)}
        self.gone: dict[str, Build] = {}  # what members reported before they went
        self.raised_from: list[int] = []
        self.level = FeatureLevel(
            lambda: self.machine,
            lambda: self.builds,
            lambda: self.builds | self.gone,
            self.propose,
            self.raised_from.append,
        )
        self.proposed: list[int] = []
        self.delivered: list[Any] = []
        self.answer: Refusal | None = None
        self.held: list[Any] = []  # with `holding`: the sinks that wait for their entries
        self.holding = False

    def apply(self, command: RaiseLevel) -> Any:
        (result,) = self.machine.apply(encode_entry(0, 0, [command], command.level)).results
        return result

    def propose(self, command: RaiseLevel, sink: Any, tag: Any) -> None:
        self.proposed.append(command.level)
        if self.holding:
            self.held.append(sink)
        else:
            sink.deliver(tag, self.answer or self.apply(command))

    def deliver(self, tag: Any, value: Any) -> None:
        assert tag == "tag"
        self.delivered.append(value)

    def raise_to(self, level: int) -> Any:
        self.level.raise_to(level, self, "tag")
        return self.delivered.pop()


@pytest.fixture
def next_command(monkeypatch: pytest.MonkeyPatch) -> object:
    """A command that needs the level above the floor."""
    monkeypatch.setitem(LATER, PutLimit, NEXT)
    return PutLimit("api", concurrency=1)


@pytest.mark.parametrize("level", range(1, LEVEL_FLOOR))
def test_a_leader_raises_an_older_cluster_to_the_floor_and_no_further(level: int) -> None:
    rig = Rig(NEW, NEW, NEW, level=level)
    rig.level.leads(LATER_NO_OP, 100.0)
    rig.level.look(100.5)
    assert rig.proposed == [LEVEL_FLOOR]
    assert rig.raised_from == [level]


def test_the_raise_to_the_floor_waits_for_no_absent_or_older_member() -> None:
    rig = Rig(NEW, None, Build("0.5.0", 1, 5), level=3)
    rig.level.leads(LATER_NO_OP, 100.0)
    assert rig.machine.level == LEVEL_FLOOR


def test_a_follower_below_the_floor_proposes_nothing() -> None:
    rig = Rig(NEW, NEW, NEW, level=3)
    rig.level.look(100.0)
    assert rig.proposed == []


def test_below_the_floor_every_request_is_told_to_retry() -> None:
    rig = Rig(NEW, level=3)
    rig.holding = True
    rig.level.leads(LATER_NO_OP, 100.0)
    refusal = rig.level.below_floor()
    assert refusal.code == ErrorCode.UNAVAILABLE
    assert refusal.retry_after_ms > 0
    assert rig.level.refusal_of(ResumeQueue("q")) == refusal
    assert rig.raise_to(4) == refusal
    assert rig.proposed == [LEVEL_FLOOR]


def test_a_failed_raise_to_the_floor_is_repeated() -> None:
    rig = Rig(NEW, level=3)
    rig.answer = NOT_LEADING
    rig.level.leads(LATER_NO_OP, 100.0)
    assert rig.raised_from == []
    rig.answer = None
    rig.level.look(100.5)
    assert rig.raised_from == [3]
    assert rig.level.below_floor() is None


def test_an_operator_raises_the_level_to_what_all_members_can_run() -> None:
    rig = Rig(NEW, NEW, NEWEST)
    assert highest_common(rig.builds) == NEXT
    assert rig.raise_to(0) == (LEVEL_FLOOR, NEXT)
    assert rig.machine.level == NEXT
    assert rig.raise_to(0) == (NEXT, NEXT), "the same again is fine"
    assert rig.raise_to(NEXT) == (NEXT, NEXT)
    assert rig.proposed == [NEXT]


@pytest.mark.parametrize(
    ("builds", "level", "why"),
    [
        ((NEW, OLD, NEW), NEXT, f"n2 is {OLD.text()}"),
        ((NEW, None, NEW), NEXT, "n2 cannot be reached, and may run a version"),
        ((NEW, None, None), 0, "n2, n3 cannot be reached"),
        ((NEW, NEW, NEW), NEXT + 1, f"n1 is {NEW.text()}; n2 is"),
        ((Build("9", NEXT + 1, NEXT + 1),), NEXT, "n1 is taskq 9"),
    ],
)
def test_a_raise_is_refused_while_a_member_cannot_run_the_level(
    builds: tuple[Build | None, ...], level: int, why: str
) -> None:
    rig = Rig(*builds)
    refusal = rig.raise_to(level)
    assert refusal.code == ErrorCode.WRONG_STATE
    assert f"stays at {LEVEL_FLOOR}: {why}" in refusal.message
    assert rig.proposed == []


def test_no_node_begins_to_be_added_while_it_is_raised() -> None:
    """Nobody would ask what it runs."""
    rig = Rig(NEW)
    assert rig.level.under_way() is None
    rig.holding = True
    rig.level.raise_to(NEXT, rig, "tag")
    assert rig.level.under_way().code == ErrorCode.UNAVAILABLE
    rig.held.pop().deliver(None, NOT_LEADING)
    assert rig.level.under_way() is None
    rig.level.leads(FIRST_NO_OP, 100.0)
    rig.level.raise_to(NEXT, rig, "tag")
    assert len(rig.held) == 2
    for sink in rig.held:
        assert rig.level.under_way() is not None
        sink.deliver(None, None)
    assert rig.level.under_way() is None


def test_who_is_to_be_added_is_asked_as_a_member_is() -> None:
    replica: Any = SimpleNamespace(
        node_id="n1", build=NEW, members=lambda: [("n1", ""), ("n2", "")]
    )
    links = SimpleNamespace(notes=SimpleNamespace(builds={"n2": NEW, "n3": OLD, "n5": OLD}))
    membership: Any = SimpleNamespace(links=links, learners={"n3": "n3:1", "n4": "n4:1"})
    asked = builds(replica, membership)
    assert asked == {"n1": NEW, "n2": NEW, "n3": OLD, "n4": None}


def test_a_node_is_fit_for_a_level_once_it_said_so() -> None:
    reported = {"n2": NEW, "n3": OLD}
    assert unfit("n2", NEXT, reported) == ""
    assert unfit("n4", NEXT, reported) is None
    assert unfit("n3", NEXT, reported) == f"n3 is {OLD.text()}, and the cluster is at {NEXT}"


def test_with_old_members_nothing_is_to_do() -> None:
    assert Rig(OLD, NEW, OLD).raise_to(0) == (LEVEL_FLOOR, LEVEL_FLOOR)


def test_it_is_never_lowered() -> None:
    rig = Rig(NEW, level=NEXT)
    assert f"it cannot be lowered to {LEVEL_FLOOR}" in rig.raise_to(LEVEL_FLOOR).message


def test_what_became_of_the_entry_is_handed_on() -> None:
    rig = Rig(NEW)
    rig.answer = NOT_LEADING
    assert rig.raise_to(NEXT) == NOT_LEADING


def test_a_new_cluster_is_founded_at_the_highest_level() -> None:
    rig = Rig(NEW, NEW, level=1)
    rig.level.leads(FIRST_NO_OP, 100.0)
    rig.level.look(100.5)
    assert rig.proposed == [NEXT]


def test_a_new_cluster_serves_at_the_floor_until_all_members_have_reported() -> None:
    rig = Rig(NEW, None, level=1)
    rig.level.leads(FIRST_NO_OP, 100.0)
    rig.level.look(100.5)
    assert rig.proposed == [LEVEL_FLOOR]
    rig.builds["n2"] = NEW
    rig.level.look(101.0)
    assert rig.proposed == [LEVEL_FLOOR, NEXT]


def test_a_new_cluster_stays_at_the_floor_if_a_member_reports_too_late() -> None:
    rig = Rig(NEW, None, level=1)
    rig.level.leads(FIRST_NO_OP, 100.0)
    rig.builds["n2"] = NEW
    rig.level.look(100.0 + FOUNDING_SECS)
    assert rig.proposed == [LEVEL_FLOOR]


def test_a_later_leader_leaves_it_alone_though_nothing_was_ever_done() -> None:
    """Else an idle cluster would be raised while it is rolled, and could not go back."""
    rig = Rig(NEW, NEW)
    rig.level.leads(LATER_NO_OP, 100.0)
    rig.level.look(100.5)
    assert rig.proposed == []


def test_a_founder_raises_the_level_if_the_first_leader_dies_before_it() -> None:
    rig = Rig(None, NEW, NEW, level=1)
    rig.gone["n1"] = NEW
    rig.level.founded(100.0)
    rig.level.look(100.5)
    assert rig.proposed == [], "it follows"
    rig.level.leads(LATER_NO_OP, 100.7)
    assert rig.proposed == [NEXT]


def test_a_cluster_that_was_founded_with_an_old_member_is_not_raised_after_its_upgrade() -> None:
    rig = Rig(NEW, OLD)
    rig.level.founded(100.0)
    rig.level.look(100.5)
    rig.builds["n2"] = NEW
    rig.level.leads(LATER_NO_OP, 103.0)
    assert rig.proposed == []


def test_who_leads_no_more_proposes_nothing() -> None:
    rig = Rig(NEW, None)
    rig.level.leads(FIRST_NO_OP, 100.0)
    rig.level.leads(0, 100.2)
    rig.builds["n2"] = NEW
    rig.level.look(100.5)
    assert rig.proposed == []


def test_a_version_refuses_what_it_cannot_run() -> None:
    refuse_state(NEW, NEXT)
    with pytest.raises(OtherVersionNeeded, match=f"a version that supports level {NEXT}") as caught:
        refuse_state(OLD, NEXT)
    assert OLD.text() in str(caught.value)
    with pytest.raises(OtherVersionNeeded, match=r"level 1, and this is taskq 9, .* 2 to 3"):
        refuse_state(Build("9", 2, 3), 1)
    refuse_cluster(NEW, NEXT, "n1", NEW)
    refuse_cluster(Build("9", 2, 3), 1, "n1", OLD)  # n1 may be behind
    with pytest.raises(OtherVersionNeeded, match=rf"n1 \(taskq 2.0\) reports .* level {NEXT}"):
        refuse_cluster(OLD, NEXT, "n1", NEW)


def test_a_command_is_not_proposed_before_its_level(next_command) -> None:
    """An older member could not apply it."""
    refusal = too_early(next_command, LEVEL_FLOOR)
    assert refusal.code == ErrorCode.UNKNOWN_MESSAGE
    assert f"PutLimit needs feature level {NEXT}" in refusal.message
    assert too_early(next_command, NEXT) is None


@pytest.mark.parametrize(("third", "code"), [(NEW, "UNAVAILABLE"), (None, "UNKNOWN_MESSAGE")])
def test_a_command_that_comes_while_a_cluster_is_founded_is_tried_again(
    next_command, third, code
) -> None:
    rig = Rig(NEW, NEW, third)
    rig.holding = True
    rig.level.leads(FIRST_NO_OP, 100.0)
    assert rig.level.refusal_of(next_command).code == "UNAVAILABLE"
    assert rig.level.refusal_of(ResumeQueue("q")) is None
    rig.level.look(200.0)
    assert rig.level.refusal_of(next_command).code == code


def test_a_state_of_a_later_level_is_refused_and_left_as_it_is() -> None:
    disk = Disk()
    disk.state.put(keys.CLOCKS, pack(0, 0, 0, 0, [], keys.FIRST_PLACE, 0))
    disk.state.put(keys.LEVEL, pack(LEVEL_MAX + 1))
    before = dict(disk.state.values)
    store: Any = MemoryState(disk)
    why = f"level {LEVEL_MAX + 1}, and this is taskq .* start a version that supports level"
    with pytest.raises(OtherVersionNeeded, match=why):
        Applier(store)
    assert disk.state.values == before


def test_an_entry_of_a_later_level_stops_the_applier_before_it() -> None:
    store: Any = MemoryState(Disk())
    applier = Applier(store)
    applier.applied(2, 1, applier.apply(encode_entry(5, 5, [])))
    later = encode_entry(6, 6, [RaiseLevel(LEVEL_MAX + 1)], LEVEL_MAX + 1)
    with pytest.raises(OtherVersionNeeded, match="entry 3 of the log cannot be applied by taskq"):
        applier.apply(later)
    assert applier.index == 2
    assert (applier.machine.elapsed_ms, applier.machine.level) == (5, 1)


def test_a_follower_forwards_no_command_that_the_leader_cannot_know(next_command) -> None:
    level = Rig(OLD, NEW, None).level
    assert f"needs feature level {NEXT}" in level.too_new_for("n1", next_command).message
    assert level.too_new_for("n1", ResumeQueue("q")) is None
    # These may have raised the level already.
    assert level.too_new_for("n2", next_command) is None
    assert level.too_new_for("n3", next_command) is None
