"""Suspended workflows by what they wait for."""

import pytest

from cluster.server.access.scope import Scope
from taskq import commands
from taskq.machine.account import Account
from taskq.machine.records import keys
from taskq.messages.search import CountTasks, ListWaits, SearchTasks
from taskq.results import ONLY_SUSPENDED
from tests.unit.machine.steps.runs import Runs

GO = 'the signal "go"'


def waiting(runs, note=GO, queue="q"):
    run = runs.start(queue=queue)
    runs.suspend(run, note=note)
    return run.task_id


def listed(runs, question, scope=None):
    """The rows of all pages."""
    rows, after = runs.machine.ask(question, scope)[:2]
    return rows + (listed(runs, question._replace(after=after), scope) if after else [])


@pytest.mark.parametrize(
    "question",
    [
        SearchTasks(state=ONLY_SUSPENDED, limit=2),
        SearchTasks("q", waits_for="signal:go", limit=2),
        commands.ListTasks(state=ONLY_SUSPENDED, limit=2),
        commands.ListTasks("q", ONLY_SUSPENDED, limit=2, newest=True),
    ],
)
def test_a_list_reads_no_delayed_task(runs, question):
    ids = [waiting(runs) for _ in range(3)]
    runs.fill(100, delay_ms=60_000)
    runs.view.reads = 0
    found = [one.task_id for one in listed(runs, question)]
    assert found == sorted(ids, reverse=getattr(question, "newest", True))
    assert runs.view.reads < 20


def test_counts_and_actions_follow_the_waits(runs):
    both = waiting(runs, 'the signal "go" or "stop" and the child "pay"')
    sleeper, other = waiting(runs, 'the end of the sleep "nap"'), waiting(runs, queue="q2")
    assert listed(runs, ListWaits(), Scope("*2")) == [("q2", "flow", "signal:go", 1)]
    waits = sorted(one.waits_for for one in listed(runs, ListWaits("q", limit=1)))
    assert waits == ["child", "signal:go", "signal:stop", "sleep"]
    count = CountTasks(waits_for="signal:go")
    assert [runs.machine.ask(count, scope).matched for scope in (None, Scope("*2"))] == [2, 1]
    assert runs.machine.ask(count._replace(queue="q", name="flow")).matched == 1
    assert runs.outcome("purge", waits_for="sleep") == (1, [])
    assert runs.state(sleeper) == "cancelled"
    runs.signal(both)
    runs.cancel(other)
    assert not runs.view.scan(keys.WAITS, None, 1)


def test_workflows_from_before_the_upgrade_are_added():
    runs = Runs(level=3)
    ids = [waiting(runs) for _ in range(5)]
    assert not runs.view.scan(keys.WAITS, None, 1)
    runs.level = 4
    runs.do(commands.RaiseLevel(4))
    runs.signal(ids[3])
    runs.suspend(runs.run(), note=GO)
    runs.cancel(ids[4], force=True)
    while runs.machine.next_retention()[1]:
        assert not runs.machine.ask(ListWaits()).complete
        runs.do(commands.Retain(2))
        assert len(listed(runs, SearchTasks(waits_for="signal:go"))) == 4
    assert runs.machine.ask(ListWaits()) == ([("q", "flow", "signal:go", 4)], None, True)


def test_a_state_that_lacks_a_record_of_the_index_is_not_whole(runs):
    waiting(runs)
    for lost, _ in runs.view.scan(keys.WAITS, None, 10):
        account = Account()
        for key in sorted(runs.view.values.keys() - {lost}):
            account.take(key, runs.view.values[key])
        assert list(account.mistakes())
