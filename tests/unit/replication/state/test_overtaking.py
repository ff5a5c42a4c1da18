"""Single submits pass the large commands of other connections, within a bound."""

from collections import Counter
from itertools import count, cycle, islice
from typing import NamedTuple

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from cluster.replication.state.packing import Overtaking, count_for_round
from taskq.commands import Advance, ClaimTask, Heartbeat, SubmitTask, SubmitTasks
from taskq.errors import Refusal
from taskq.limits import ENTRY_SIZE_MAX, ENTRY_WEIGHT, KIB, MIB

WORKER_ID = bytes(16)
SINGLE = SubmitTask(None, "q")
HEARTBEAT = Heartbeat(WORKER_ID, [])


class SizedTag(NamedTuple):
    """Tells the leader the size of a request, as the server's tags do."""

    number: int
    size: int


class Connection:
    def __init__(self, leader, answers):
        self._driver, self._answers = leader.driver, answers

    def deliver(self, tag, value):
        self._answers[tag] = value

    def single(self, name):
        self._driver.propose(SubmitTask(name.encode().ljust(16), "q"), self, name)

    def batch(self, name):
        ids = [f"{name}{number}".encode().ljust(16) for number in range(ENTRY_WEIGHT)]
        self._driver.propose(SubmitTasks([list(SubmitTask(one, "q")) for one in ids]), self, name)


@pytest.fixture
def scene(group):
    """A leader that hears no acknowledgements, two connections, and their answers in order."""
    leader, answers = group.elect("n1"), {}
    for other in ("n2", "n3"):
        group.hold(other, "n1")
    return leader, Connection(leader, answers), Connection(leader, answers), answers


def acknowledge(group):
    for other in ("n2", "n3"):
        group.let_go(other, "n1")
    group.flow()


def test_a_single_submit_waits_for_one_batch(group, scene):
    _, bulk, user, answers = scene
    user.single("first")
    for name in "abc":
        bulk.batch(name)
    bulk.single("own")
    group.flow()
    user.single("second")
    group.flow()
    acknowledge(group)
    assert list(answers) == ["first", "a", "second", "b", "c", "own"]


def test_batches_alone_all_enter_the_log(group, scene):
    leader, bulk, _, _ = scene
    before = leader.raft.last_index
    for name in "abc":
        bulk.batch(name)
    group.flow()
    assert leader.raft.last_index == before + 3


def test_what_stayed_behind_is_refused_if_the_leader_is_replaced(group, scene):
    _, bulk, user, answers = scene
    user.single("first")
    for name in "ab":
        bulk.batch(name)
    group.flow()
    group.isolate("n1")
    group.tick(5, steps=50)
    assert all(isinstance(one, Refusal) for one in answers.values())
    assert {name: one.unknown for name, one in answers.items()} == {
        "first": True,
        "a": True,
        "b": False,
    }


@pytest.mark.parametrize("size", [100 * KIB, 3 * MIB])
def test_a_burst_of_submits_does_not_starve_a_heartbeat_behind_a_timer(rig, size):
    per_round = ENTRY_SIZE_MAX // size
    numbers = count(1)

    def submit_a_full_round():
        for number in islice(numbers, per_round):
            command = SubmitTask(number.to_bytes(16, "big"), "q")
            rig.propose(command, SizedTag(number, size), settle=False)

    submit_a_full_round()
    submit_a_full_round()
    others = Connection(rig, rig.answers)
    rig.driver.propose(Advance(), others, "timer")
    rig.driver.propose(HEARTBEAT, others, "heartbeat")
    for _ in range(6):
        submit_a_full_round()
        rig.loop.settle()
        rig.log.finish()
    assert {"timer", "heartbeat"} <= rig.answers.keys()


class Arrival(NamedTuple):
    """Equal requests that one connection sends at once."""

    command: object
    size: int = 0
    connection: int = 0
    count: int = 1


class Round(NamedTuple):
    """What happens before a round of the leader."""

    arrivals: list[Arrival]
    applied_count: int = 1  # how many of the earlier rounds are applied
    is_writing: bool = False  # whether a write of the state begins
    joining: object = None  # a parked claim that joins the round


def claim(weight):
    return ClaimTask(WORKER_ID, 1, 1, ["q"], max_tasks=weight)


def batch(weight):
    return SubmitTasks([list(SINGLE)] * weight)


weights = st.sampled_from([1, 100, 300, ENTRY_WEIGHT, 1_000])
sizes = st.sampled_from([0, KIB, 100 * KIB, MIB, 3 * MIB, 15 * MIB])
connections = st.integers(0, 3)
other_commands = st.sampled_from([HEARTBEAT, Advance()]) | weights.map(batch) | weights.map(claim)
arrivals = st.one_of(
    st.builds(Arrival, st.just(SINGLE), sizes, connections, st.sampled_from([1, 2, 5])),
    st.builds(Arrival, other_commands, sizes, connections, st.just(1)),
)
rounds = st.builds(
    Round,
    arrivals=st.lists(arrivals, max_size=3),
    applied_count=st.integers(0, 2),
    is_writing=st.booleans(),
    joining=st.none() | weights.map(claim),
)


def tags_by_round(scenario):
    """Plans rounds as `Proposals.pack` does. Yields the tags that enter, and those that wait."""
    overtaking = Overtaking()
    sinks = [object() for _ in range(4)]
    numbers = count()
    waiting = []
    unapplied = {}
    for index, step in enumerate(scenario):
        for arrival in step.arrivals:
            for number in islice(numbers, arrival.count):
                tag = SizedTag(number, arrival.size)
                command = arrival.command._replace()  # Each request is an object of its own.
                waiting.append((command, sinks[arrival.connection], tag))
        for applied_index in list(unapplied)[: step.applied_count]:
            del unapplied[applied_index]
        chosen, later = overtaking.split(waiting, unapplied, step.is_writing)
        entering = chosen[: count_for_round(chosen)]
        waiting = chosen[len(entering) :] + later
        if entering:
            joining = [] if step.joining is None else [(step.joining, None, None)]
            unapplied[index] = entering + joining
        yield [tag for _, _, tag in entering], [tag for _, _, tag in waiting]


TIMER_AND_HEARTBEAT = Round([Arrival(SINGLE), Arrival(Advance(), 0, 1), Arrival(HEARTBEAT, 0, 2)])


@given(first=rounds, repeated=st.lists(rounds, min_size=1, max_size=4))
@example(TIMER_AND_HEARTBEAT, [Round([Arrival(SINGLE, 3 * MIB, count=2)], applied_count=0)])
@example(TIMER_AND_HEARTBEAT, [Round([Arrival(SINGLE, 100 * KIB, count=45)], applied_count=0)])
@example(TIMER_AND_HEARTBEAT, [Round([Arrival(SINGLE, count=100)], applied_count=0)])
@example(TIMER_AND_HEARTBEAT, [Round([Arrival(SINGLE)], is_writing=True)])
@example(
    Round([Arrival(SINGLE), Arrival(batch(300), 0, 1), Arrival(Advance(), 0, 2)], applied_count=0),
    [Round([Arrival(SINGLE)], applied_count=0, joining=claim(1_000))],
)
def test_no_command_is_overtaken_without_bound(first, repeated):
    round_counts = Counter()
    submit_counts = Counter()
    byte_counts = Counter()
    for entering, waiting in tags_by_round([first, *islice(cycle(repeated), 80)]):
        newest = max((tag.number for tag in entering), default=-1)
        for overtaken in (tag for tag in waiting if tag.number < newest):
            overtakers = [tag for tag in entering if tag.number > overtaken.number]
            round_counts[overtaken] += 1
            submit_counts[overtaken] += len(overtakers)
            byte_counts[overtaken] += sum(tag.size for tag in overtakers)
    assert max(round_counts.values(), default=0) <= 64
    assert max(submit_counts.values(), default=0) <= 2 * ENTRY_WEIGHT
    assert max(byte_counts.values(), default=0) <= 2 * ENTRY_SIZE_MAX


def test_submits_keep_overtaking_a_steady_stream_of_batches():
    backlog = Round([Arrival(SINGLE), Arrival(batch(ENTRY_WEIGHT), connection=1, count=3)])
    steady = Round([Arrival(batch(ENTRY_WEIGHT), connection=1), Arrival(SINGLE, size=1)])
    for _, waiting in tags_by_round([backlog, *[steady] * 200]):
        waiting_sizes = [tag.size for tag in waiting]
        assert waiting_sizes == [0, 0]  # two batches are held back, and no submit
