"""Workflows that wait for each other."""

import asyncio

import pytest

import taskq
from tests.integration.workflows.conftest import error_of, state_of

pytestmark = pytest.mark.lengthy

ORDERED = {"lane": "account", "lane_concurrency": 1, "until_end": True}


class Bank:
    """Transfers that debit their own account, and then call `pay` with the other one."""

    def __init__(self, app, broker):
        self.app = app
        self.broker = broker
        self.effects = []

        @app.task(name="credit", **ORDERED)
        def credit(account):
            self.effects.append(f"credit {account}")

        @app.task(name="refund")
        def refund(account):
            self.effects.append(f"refund {account}")

        self.credit = credit
        self.refund = refund

    def transfers(self, pay, *accounts):
        """Starts a ring of transfers, the youngest last."""

        @self.app.workflow(name="transfer", **ORDERED)
        def transfer(account, to):
            taskq.undo(self.refund.spec(account))
            pay(to)

        return self.ring(transfer, *accounts)

    def ring(self, workflow, *accounts):
        handles = []
        for account, to in zip(accounts, [*accounts[1:], accounts[0]], strict=True):
            handles.append(workflow.submit(account, to))
            self.broker.advance(0.01)
        return handles

    def run(self, seconds=3):
        for _ in range(seconds):
            self.broker.run(self.app)
            self.broker.advance(1)
        self.broker.run(self.app)


@pytest.fixture
def bank(app, broker):
    return Bank(app, broker)


def states(handles):
    return [state_of(handle) for handle in handles]


@pytest.mark.parametrize("accounts", ["ab", "abc"])
def test_the_youngest_is_undone_and_the_others_complete(bank, accounts):
    *older, youngest = bank.transfers(lambda to: bank.credit.submit(to).result(), *accounts)
    bank.run(0)
    waits = older[0].status().waits
    assert waits.cycle[0] == str(older[0].id)
    assert f"{youngest.id}" in waits.text.partition("It is in a deadlock")[2]
    assert not waits.deadlock, "a task that waits for its result would fail"
    bank.run()
    assert set(states(older)) == {"COMPLETED"}
    assert "Deadlock: the tasks" in error_of(youngest)
    assert str(older[0].id) in error_of(youngest)
    credits = [f"credit {account}" for account in accounts[1:]]
    assert sorted(bank.effects) == [*credits, f"refund {accounts[-1]}"]


def test_the_youngest_names_the_finally_step_that_its_rollback_skips(bank):
    def pay(to):
        try:
            bank.credit.submit(to).result()
        finally:
            taskq.step("unlock", int)

    older, youngest = bank.transfers(pay, "a", "b")
    bank.run()
    assert state_of(older) == "COMPLETED"
    assert "has skipped the step 'unlock'" in error_of(youngest)
    assert "refund b" in bank.effects


def test_a_holder_fails_rather_than_its_child(app, bank):
    @app.workflow
    def middle(to):
        taskq.gather("parts", [bank.refund.spec("fee"), bank.credit.spec(to)])

    handles = bank.transfers(lambda to: middle.submit(to).result(), "a", "b")
    bank.run()
    assert states(handles) == ["COMPLETED", "DEAD"]
    assert "credit a" not in bank.effects


def test_a_timeout_ends_the_cycle_instead(bank):
    def pay(to):
        try:
            bank.credit.submit(to).result(timeout=600 if to == "b" else None)
        except TimeoutError:
            return

    handles = bank.transfers(pay, "a", "b")
    bank.run()
    assert all(handle.status().waits.cycle for handle in handles)
    bank.broker.advance(600)
    bank.run(0)
    assert states(handles) == ["COMPLETED", "COMPLETED"]


def test_the_total_timeout_of_a_waiting_child_ends_the_cycle_instead(bank):
    def pay(to):
        try:
            bank.credit.options(total_timeout=5).submit(to).result()
        except taskq.TaskFailed:
            return

    handles = bank.transfers(pay, "a", "b")
    bank.run(7)
    assert states(handles) == ["COMPLETED", "COMPLETED"]


def test_a_signal_may_still_come(bank):
    give_up = taskq.Signal("give up")
    handles = bank.transfers(lambda to: give_up.wait(bank.credit.submit(to)), "a", "b")
    bank.run()
    assert not any(handle.status().waits.cycle for handle in handles)
    give_up.send(handles[1])
    bank.run(0)
    assert states(handles) == ["COMPLETED", "COMPLETED"]


def test_a_race_is_stuck_only_if_all_its_children_are(app, bank):
    def pay(to):
        taskq.first("race", bank.credit.submit(to), bank.refund.options(delay=60).submit("fee"))

    handles = bank.transfers(pay, "a", "b")
    bank.run()
    bank.broker.advance(60)
    bank.run(0)
    assert states(handles) == ["COMPLETED", "COMPLETED"]


def test_a_child_that_is_not_awaited_hides_nothing(bank):
    def pay(to):
        bank.refund.options(delay=86400).submit("later")
        bank.credit.options(delay=100).submit(to).result()

    handles = bank.transfers(pay, "a", "b")
    bank.run(0)
    bank.broker.advance(100)
    bank.run()
    assert states(handles) == ["COMPLETED", "DEAD"]


def test_nobody_fails_if_the_cycle_ends_before_the_victim_runs(bank):
    older, younger = bank.transfers(lambda to: bank.credit.submit(to).result(), "a", "b")
    bank.run(0)
    bank.broker.advance(2)
    assert state_of(younger) == "READY"
    older.cancel(force=True)
    bank.run()
    assert state_of(younger) == "COMPLETED"


def test_branches(app, bank):
    @app.workflow(**ORDERED)
    async def transfer(account, to):
        async def pay(step):
            await (await bank.credit.options(step=step).submit_async(to))

        taskq.undo(bank.refund.spec(account))
        await asyncio.gather(pay("one"), pay("two"))

    handles = bank.ring(transfer, "a", "b")
    bank.run()
    assert states(handles) == ["COMPLETED", "DEAD"]
    assert sorted(bank.effects) == ["credit b", "credit b", "refund b"]


@pytest.mark.parametrize(("size", "dead_count"), [(2, 1), (3, 0)])
def test_limits(app, bank, size, dead_count):
    @app.task
    def part():
        pass

    @app.workflow
    def hold(other):
        taskq.sleep("until all have begun", 1)
        part.options(limits=[other]).submit().result()

    app.client.limits.put("x", concurrency=2)
    app.client.limits.put("y", concurrency=size)
    pairs = ["xy", "xy", "yx", "yx"]
    handles = [hold.options(limits=[own], until_end=True).submit(other) for own, other in pairs]
    bank.run(5)
    assert sorted(states(handles)) == ["COMPLETED"] * (4 - dead_count) + ["DEAD"] * dead_count


def test_a_cycle_that_waits_for_another_one_loses_nobody(app, bank):
    """`first` and `second` are a cycle only for as long as `outer` fills the limit, too."""

    @app.task
    def part():
        pass

    @app.workflow(until_end=True)
    def hold(limit):
        taskq.sleep("until all have begun", 1)
        part.options(limits=[limit]).submit().result()

    for name, size in {"a": 1, "b": 1, "shared": 2, "own": 1}.items():
        app.client.limits.put(name, concurrency=size)
    handles = []
    for own, wanted in [
        ("a", "b"),
        ("b", "a"),
        ("shared", "a"),
        ("shared", "own"),
        ("own", "shared"),
    ]:
        handles.append(hold.options(limits=[own]).submit(wanted))
        bank.broker.advance(0.01)
    bank.run(5)
    assert states(handles) == ["COMPLETED", "DEAD", "COMPLETED", "COMPLETED", "COMPLETED"]


def test_asks(app, bank):
    wanted = taskq.Signal("wanted", answer=int)

    @app.workflow(unique=["name"])
    def trader(name, other):
        taskq.undo(bank.refund.spec(name))
        wanted.ask(trader.spec(other, name))

    older, younger = bank.ring(trader, "a", "b")
    bank.run(0)
    assert older.status().waits.cycle == (str(older.id), str(younger.id))
    bank.run()
    assert "Deadlock" in error_of(younger)
    assert bank.effects == ["refund b"]
    assert not older.status().waits.cycle


def test_an_ask_of_a_successor_that_waits_for_its_key(app, bank):
    wanted = taskq.Signal("wanted", answer=int)

    @app.workflow(unique=[])
    def desk():
        for _ in wanted.each(idle=0):
            wanted.answer(1)
        bank.credit.submit("a").result()

    @app.workflow(**ORDERED)
    def asker(account):
        taskq.sleep("until the desk has closed", 1)
        return wanted.ask(desk.spec(), start=True)

    holder = desk.submit()
    bank.broker.advance(0.01)
    younger = asker.submit("a")
    bank.run(4)
    assert "Deadlock" in error_of(younger)
    assert state_of(holder) == "COMPLETED"


def test_an_undo_that_needs_the_other_slot(app, bank):
    @app.workflow(**ORDERED)
    def transfer(account, to):
        if account == "b":
            taskq.undo(bank.credit.spec(to))
            taskq.rollback()
        bank.credit.submit(to).result()

    handles = bank.ring(transfer, "a", "b")
    bank.run()
    assert states(handles) == ["DEAD", "COMPLETED"], "the younger one finishes its undos"


@pytest.mark.parametrize("cancels", [True, False])
def test_the_deadline_of_a_parent_comes_first(bank, app, cancels):
    @app.workflow(**ORDERED)
    def transfer(account, to):
        taskq.sleep("fraud check", 1)
        bank.credit.submit(to).result()

    @app.workflow
    def payment(account, to):
        child = transfer.submit(account, to)
        try:
            child.result(timeout=10)
        except TimeoutError:
            if cancels:
                child.cancel()
                return
            child.result()

    payments = bank.ring(payment, "a", "b")
    bank.run(8)
    assert states(payments) == ["SCHEDULED", "SCHEDULED"]
    bank.run(20)
    assert sorted(states(payments)) == ["COMPLETED", "COMPLETED" if cancels else "DEAD"]
