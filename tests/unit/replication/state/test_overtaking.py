"""Single submits pass the large commands of other connections."""

import pytest

from taskq.commands import SubmitTask, SubmitTasks
from taskq.errors import Refusal
from taskq.limits import ENTRY_WEIGHT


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
