"""Counts by task name. `Twins` compares the rows with a recount after each entry."""

import random

import pytest

from cluster.server.access.scope import Scope
from taskq import commands
from taskq.machine.account import Account
from taskq.machine.live import names
from taskq.machine.records import keys
from taskq.messages.actions import ListTaskNames
from tests.unit.machine.actions.desk import Desk

FORGET_ALL = (commands.Configure({"retention_ms": 0}), commands.Retain())


def test_states_failures_and_run_times(desk):
    for state in ("scheduled", "ready", "leased", "retrying", "dead", "cancelled", "expired"):
        desk.one_in(state, name="f")
    desk.fill(100, name="f")
    runs = desk.claim()
    desk.wait(20)
    desk.complete(*runs[:98])
    desk.wait(1_980)
    desk.complete(*runs[98:])
    view = desk.names()["f"]
    assert view[1:9] == (1, 1, 1, 1, 100, 1, 1, 1)
    assert (view.completed_runs, view.failed_runs, view.mean_ms, view.max_ms) == (100, 2, 59, 2_000)
    assert 10 < view.p50_ms <= view.p95_ms <= 25
    assert 1_000 < view.p99_ms <= 2_000
    desk.do(*FORGET_ALL)
    assert desk.names("q")["f"][1:9] == (0,) * 8
    assert desk.names("q")["f"].completed_runs == 100


def test_a_limited_key_and_a_queue_see_only_their_own(desk):
    for queue, name in (("mail.a", "send"), ("mail.b", "send"), ("sms", "send"), ("sms", "text")):
        desk.submit(queue=queue, name=name)
    for queue, scope, wanted in (
        (None, None, {"send": 3, "text": 1}),
        ("mail.a", None, {"send": 1}),
        (None, Scope("mail.*"), {"send": 2}),
        (None, Scope("sms"), {"send": 1, "text": 1}),
    ):
        assert {name: one.ready for name, one in desk.names(queue, scope).items()} == wanted


def test_pages_have_each_name_once(desk):
    wanted = ["", "a", "a\0b", "b", "é"]
    for name in wanted[::-1]:
        desk.submit(name=name)
    found, after = [], None
    for _ in wanted:
        page = desk.machine.ask(ListTaskNames(after=after, limit=1))
        found, after = [*found, page.names[0].name], page.after
    assert (found, after) == (wanted, None)


def test_names_beyond_the_bound_are_told_and_get_room_later(desk, monkeypatch):
    monkeypatch.setattr(names, "QUEUE_ROW_COUNT_MAX", 2)
    ids = [desk.new_id(name=name) for name in "abcc"]
    desk.submit(queue="other", name="d")
    assert (list(desk.names()), desk.machine.ask(ListTaskNames()).unlisted) == (list("abd"), 2)
    assert desk.machine.ask(ListTaskNames(), Scope("o*")).unlisted == 0
    desk.do(*map(commands.CancelTask, ids[1:]), *FORGET_ALL)
    desk.submit(name="c")
    assert (list(desk.names()), desk.machine.ask(ListTaskNames()).unlisted) == (list("acd"), 0)


@pytest.mark.parametrize("seed", range(3))
def test_rows_stay_exact_and_bounded_while_names_come_and_go(seed, monkeypatch):
    for name, most in (("ROW_COUNT_MAX", 4), ("QUEUE_ROW_COUNT_MAX", 2), ("REST_COUNT_MAX", 2)):
        monkeypatch.setattr(names, name, most)
    desk, chance, ids = Desk(restart_every=1 + seed), random.Random(seed), []
    desk.do(*FORGET_ALL)
    for _ in range(60):
        count = chance.randint(0, 3)
        new = [
            desk.new(queue=chance.choice("qrstu"), name=chance.choice("abcd")) for _ in range(count)
        ]
        ids += [task.id for task in new]
        chance.shuffle(ids)
        gone, ids = ids[:2], ids[2:]
        steps = [commands.SubmitTask(*task[:-1]) for task in new]
        desk.do(*steps, *map(commands.CancelTask, gone), commands.Retain(), *steps[:1])
        assert sum(key[:1] == keys.NAME for key in desk.view.values) <= 4 + 2 + 1


@pytest.mark.parametrize("level", [1, 2])
def test_tasks_from_before_the_upgrade_are_counted_step_by_step(level):
    desk = Desk(level=level)
    desk.do(*[commands.SubmitTask(bytes([number]) * 16, "q", "f") for number in range(1, 10)])
    runs = desk.claim(6)
    desk.complete(*runs[:2])
    assert "taskq cluster upgrade" in desk.machine.ask(ListTaskNames()).message
    desk.level = 3
    desk.do(commands.RaiseLevel(3))
    while desk.machine.ask(ListTaskNames()).counting:
        assert desk.machine.next_retention()[1]
        desk.do(commands.Retain(2))
        if len(runs) > 2:
            desk.complete(runs.pop())
    assert desk.names()["f"][1:9] == (0, 3, 0, 0, 6, 0, 0, 0)
    assert not desk.machine.next_retention()[1]


def test_a_state_without_a_row_is_not_whole(desk):
    desk.submit(name="f")
    account = Account()
    for key, value in sorted(desk.view.values.items()):
        if key[:1] != keys.NAME:
            account.take(key, value)
    assert list(account.mistakes()) == ["the counts by task name do not match its tasks"]
