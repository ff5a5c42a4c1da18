"""Long pages and commands on many dead letters let other requests pass between their pieces."""

import pytest

from cluster.server.requests.pieces import PIECE_COUNT
from taskq import commands
from taskq.errors import Refusal
from tests.unit.server.requests.test_turns import limited, throw
from tests.unit.server.rig import Rig, claim, submit, task_id

COUNT = 2 * PIECE_COUNT + 50
IDS = [task_id(number) for number in range(COUNT)]


def bury(peer, queue="q", **fields):
    for first in range(0, COUNT, 10):
        numbers = range(first, first + 10)
        peer.ask(commands.SubmitTasks([submit(n, queue, max_retries=0, **fields) for n in numbers]))
        asked = claim(first + 1, queue, max_tasks=10)
        failed = [commands.TaskResult(one[0], one[1], False) for one in peer.ask(asked).tasks]
        peer.ask(commands.TaskResults(failed))


@pytest.mark.parametrize("question", [commands.ListTasks, commands.ListDead])
@pytest.mark.parametrize("limit", [PIECE_COUNT + 1, 2 * PIECE_COUNT, 1_000])
def test_a_page_in_pieces_is_the_page_of_the_machine(question, limit):
    rig = Rig()
    peer, other = rig.peer(), rig.peer()
    bury(peer)
    asked = question(limit=limit, stale=True)
    (long,) = throw(peer, asked)
    (short,) = throw(other, commands.QueryStatus(IDS[0], stale=True))
    while short not in other.answers:
        assert long not in peer.answers
        for _ in range(len(rig.loop._ready)):
            rig.loop._ready.popleft().run()
        other.read()
    page, whole = peer.answer(long), rig.replica.machine.ask(asked)
    assert [one[0] for one in page.tasks] == [one[0] for one in whole.tasks] == IDS[:limit]
    assert page.after == whole.after


def test_a_limited_key_gets_a_whole_page_and_goes_on():
    rig = limited()
    bury(rig.peer(key="root"), "mail.x")
    peer = rig.peer(key="mail")
    first = peer.ask(commands.ListTasks(limit=300))
    second = peer.ask(commands.ListTasks(limit=300, after=first.after))
    assert [one[0] for one in first.tasks + second.tasks] == IDS


def test_a_page_of_large_tasks_ends_early_and_goes_on(monkeypatch):
    monkeypatch.setattr("cluster.server.requests.pieces._PAGE_SIZE_MAX", 300_000)
    peer = Rig().peer()
    bury(peer, headers={"h": "x" * 1_000})
    first = peer.ask(commands.ListTasks(limit=1_000))
    assert len(first.tasks) == PIECE_COUNT
    assert peer.ask(commands.ListTasks(limit=1, after=first.after)).tasks[0][0] == IDS[PIECE_COUNT]


@pytest.mark.parametrize("command", [commands.DeleteDead, commands.RedriveDead])
def test_a_submit_passes_between_the_pieces_of_a_command(command):
    rig = Rig()
    peer = rig.peer()
    bury(peer)
    long, short = peer.send(command([task_id(COUNT + 1), *IDS]), submit(COUNT))
    assert [is_ok for is_ok, _ in peer.answer(long).answers] == [False] + [True] * COUNT
    assert [one for one in peer.answers if one in (long, short)] == [short, long]


def test_the_outcome_is_unknown_if_the_leader_is_lost_between_pieces():
    rig = Rig()
    peer = rig.peer()
    bury(peer)
    rig.replica.held = True
    (asked,) = peer.send(commands.DeleteDead(IDS))
    rig.replica.held = False
    rig.replica._apply()
    rig.replica.lose_leadership(unknown=False)
    answer = peer.answer(asked)
    assert type(answer) is Refusal
    assert answer.unknown
