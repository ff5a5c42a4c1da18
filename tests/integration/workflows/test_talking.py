"""Loops over signals, signals that start their workflow, and answers."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from itertools import islice

import pytest

import taskq
from taskq.limits import UNKNOWN_RELEASES_MAX
from taskq.machine.steps import memory
from taskq.messages.mailbox import Deliver
from tests.integration.workflows.conftest import deploy, error_of, state_of
from tests.waiting import until

added = taskq.Signal("added", int, answer=Decimal)
paid = taskq.Signal("paid")
HOUR = 3600
# The pauses until a task that no worker has the code for is dead.
RELEASES = [65] * UNKNOWN_RELEASES_MAX


@pytest.fixture(params=["plain", "async"])
def cart(request, app):
    """Answers with its sum, except to 0. After its loop it takes a minute to end."""

    def plain(user: str) -> list[int]:
        items = []
        for item in added.each(idle=HOUR):
            if item:
                items.append(item)
                added.answer(Decimal(sum(items)))
        taskq.sleep("checkout", 60)
        return items

    async def coroutine(user: str) -> list[int]:
        items = []
        async for item in added.each(idle=HOUR):
            if item:
                items.append(item)
                added.answer(Decimal(sum(items)))
        await taskq.sleep_async("checkout", 60)
        return items

    function = plain if request.param == "plain" else coroutine
    return app.workflow(name="cart", unique=["user"])(function)


@pytest.fixture
def after(broker, work):
    def let_pass(*durations):
        for seconds in durations:
            work()
            broker.advance(seconds)
        work()

    return let_pass


def holder(app, spec):
    return app.handle(app.client.steps.holder(spec.queue, spec.unique))


def ask(to, item, key, **more):
    return added.ask(to, item, key=key, timeout=0, start=isinstance(to, taskq.TaskSpec), **more)


# --- each -----------------------------------------------------------------------------------------


def test_each_signal_starts_the_idle_time_anew(cart, after):
    handle = cart.submit("ann")
    for item in (1, 2, 3):
        added.send(handle, item)
        after(HOUR - 1)
    assert 'the signal "added"' in handle.status().waits.text
    after(1)
    with pytest.raises(taskq.RequestRefused, match='has closed the signal "added"'):
        added.send(handle, 4)
    after(60)
    assert handle.result(0) == [1, 2, 3]
    assert handle.status().unread_signals == 0


def test_a_signal_after_the_timer_keeps_the_loop_open(cart, broker, after):
    handle = cart.submit("ann")
    after()
    broker.advance(HOUR)
    added.send(handle, 1)
    after(HOUR - 1)
    added.send(handle, 2)
    after(HOUR, 60)
    assert handle.result(0) == [1, 2]


def test_several_signals_come_in_the_order_of_the_log(app, after):
    @app.workflow
    def flow():
        return [[one.name, value] for one, value in taskq.each(added, paid, idle=1)]

    handle = flow.submit()
    for signal, value in ((paid, 1), (added, 2), (paid, 3)):
        signal.send(handle, value)
    after(1)
    assert handle.result(0) == [["paid", 1], ["added", 2], ["paid", 3]]


def test_a_loop_without_idle_time_reads_what_a_break_has_left(app, work):
    @app.workflow
    def flow():
        first = added.wait()
        for signal, _ in taskq.each(added, paid):
            if signal is paid:
                break
        return [first, *added.each(idle=0), *added.each(idle=0)]

    handle = flow.submit()
    added.send(handle, 1)
    paid.send(handle)
    for item in range(2, 100):
        added.send(handle, item)
    work()
    assert handle.result(0) == list(range(1, 100))


def test_a_deploy_may_add_a_signal_to_a_loop(app, after):
    app.workflow(name="flow")(lambda: list(added.each(idle=HOUR)))
    handle = app.tasks["flow"].submit()
    paid.send(handle, 2)
    added.send(handle, 1)
    after(1)
    deploy(app, "flow")(lambda: [value for _, value in taskq.each(paid, added, idle=HOUR)])
    paid.send(handle, 3)
    after(HOUR)
    assert handle.result(0) == [1, 2, 3]


def test_branches_share_the_signals_and_answer_their_own(app, after):
    async def serve():
        async for item in added.each(idle=HOUR):
            await taskq.sleep_async(f"think {item}", item)
            added.answer(Decimal(-item))

    @app.workflow
    async def flow():
        await asyncio.gather(serve(), serve())

    handle = flow.submit()
    for item in (5, 1, 2):
        added.send(handle, item, key=str(item))
    after(1, 2, 2, HOUR)
    assert [ask(handle, one, str(one)) for one in (5, 1, 2)] == [-5, -1, -2]
    assert state_of(handle) == "COMPLETED"


def test_a_cancel_ends_the_loop(cart, after):
    handle = cart.submit("ann")
    added.send(handle, 1)
    after()
    handle.cancel()
    after()
    assert state_of(handle) == "CANCELLED"


def test_a_direct_call_has_no_signals(cart):
    result = cart("ann")
    assert (result if isinstance(result, list) else asyncio.run(result)) == []


@pytest.mark.parametrize(
    ("code", "text"),
    [
        (lambda: [*added.each(idle=0), *added.each(idle=1)], "has closed it"),
        (lambda: [*added.each(idle=0), added.wait()], "has closed it"),
        (lambda: added.each(idle=-1), "idle: "),
        (lambda: taskq.each([added]), "must be a taskq.Signal"),
        (lambda: taskq.each(added, added), "different names"),
        (lambda: added.answer(Decimal(1)), "nobody has asked"),
        (lambda: [added.wait(), added.answer(Decimal(1)), added.answer(Decimal(2))], "nobody has"),
        (lambda: [added.wait(), added.answer([])], "signal added: the answer"),
        (paid.answer, "it has no answer"),
    ],
)
def test_a_mistake_in_the_code_is_named_at_once(app, broker, code, text):
    handle = app.workflow(name="flow")(lambda: code()).submit()  # noqa: PLW0108
    added.send(handle, 1)
    broker.run(app)
    assert text in error_of(handle)


# --- start ----------------------------------------------------------------------------------------


def test_a_closed_cart_gets_a_successor_and_keys_count_once(app, cart, after):
    ann = cart.spec("ann")
    assert added.send(ann, 1, start=True, key="a")
    first = holder(app, ann)
    after(HOUR)
    assert not added.send(ann, 1, start=True, key="a")
    assert added.send(ann, 2, start=True, key="b")
    assert added.send(ann, 3, start=True, key="c")
    after(60)
    second = holder(app, ann)
    assert [ask(ann, 0, key) for key in "bc"] == [2, 5]
    after(HOUR, 60)
    assert (first.result(0), second.result(0)) == ([1], [2, 3])


def test_an_answer_outlasts_its_task_for_the_repeat_window(app, broker, work):
    @app.workflow(unique=True)
    def flow():
        added.answer(Decimal(added.wait()))

    added.send(flow.spec(), 1, start=True, key="a")
    handle = holder(app, flow.spec())
    work()
    app.client.actions.delete([handle.id])
    broker.advance(599)
    assert ask(flow.spec(), 2, "a") == 1
    broker.advance(60)
    assert added.send(flow.spec(), 2, start=True, key="a")


def test_a_restart_takes_the_signals_of_its_successor(app, after):
    @app.workflow(unique=lambda total: "account")
    def account(total: int):
        for item in added.each(idle=1):
            added.answer(Decimal(total := total + item))
        taskq.sleep("report", 5)
        taskq.restart(total)

    added.send(account.spec(0), 1, start=True, key="a")
    after(1)
    added.send(account.spec(0), 2, start=True, key="b")
    after(5)
    assert [ask(account.spec(0), 0, key) for key in "ab"] == [1, 3]
    assert sorted(one.state.name for one in app.client.tasks()) == ["CANCELLED", "SCHEDULED"]


def test_a_workflow_that_leaves_its_loop_hands_its_signals_on(app, work):
    @app.workflow(unique=True)
    def pair():
        for count, item in enumerate(added.each(), 1):
            added.answer(Decimal(10 * item + count))
            if count == 2:
                return

    @app.workflow
    def asker() -> Decimal:
        return added.ask(pair.spec(), 5, start=True)

    last = asker.submit()
    for item in range(5):
        added.send(pair.spec(), item, start=True, key=str(item))
    first = holder(app, pair.spec())
    paid.send(first)
    work()
    assert [ask(pair.spec(), 0, str(item)) for item in range(5)] == [1, 12, 21, 32, 41]
    assert (last.result(0), first.status().unread_signals) == (52, 1)


@pytest.mark.parametrize("restarts", [False, True])
def test_one_run_of_the_broker_reads_a_long_backlog_in_order(app, broker, monkeypatch, restarts):
    monkeypatch.setattr(memory, "WORK_MAX", 40)
    seen = []

    @app.workflow(unique=True)
    def batch():
        taskq.step("see", seen.extend, list(islice(added.each(), 4)))
        if restarts:
            taskq.restart()

    for item in range(40):
        added.send(batch.spec(), item, start=True)
    broker.run(app)
    assert seen == list(range(40))


def test_a_signal_that_is_never_read_starts_only_one_workflow(app, work, caplog):
    once = app.workflow(name="once", unique=True)(lambda: None)
    for _ in range(2):
        paid.send(once.spec(), start=True)
    work()
    assert [app.client.status(one.id).unread_signals for one in app.client.tasks()] == [1, 1]
    assert caplog.text.count("has ended with 1 unread signal") == 2


def test_an_invalid_signal_starts_no_further_workflow(app, cart, after):
    added.send(cart.spec("ann"), 1, start=True)
    taskq.Signal("added").send(cart.spec("ann"), "ten", start=True, key="a")
    after(HOUR, 60)
    assert [app.client.status(one.id).unread_signals for one in app.client.tasks()] == [1]
    with pytest.raises(taskq.NotAnswered, match="cannot decode"):
        ask(cart.spec("ann"), 0, "a")


@pytest.fixture
def divisors():
    """Until this is cleared, the account dies of a 5."""
    return {5: 0}


@pytest.fixture
def account(app, divisors):
    @app.workflow(unique=lambda total: "account", max_retries=0)
    def account(total: int):
        for item in added.each():
            added.answer(Decimal(total := total + item // divisors.get(item, 1)))

    return account


@pytest.mark.parametrize(("verb", "result"), [("redrive", "105"), ("delete", "refund")])
def test_a_death_is_no_final_answer(app, account, divisors, after, verb, result):
    @app.workflow
    def transfer():
        try:
            return str(added.ask(account.spec(100), 5, key="a", start=True))
        except taskq.NotAnswered:
            return "refund"

    handle = transfer.submit()
    after(HOUR)
    with pytest.raises(taskq.OutcomeUnknown, match="may answer after a redrive"):
        ask(account.spec(0), 5, "a")
    divisors.clear()
    getattr(app.client.actions, verb)([one.id for one in app.client.dead()])
    after(1)
    assert handle.result(0) == result


def test_only_the_parent_of_a_dead_child_stops_waiting(app, divisors, work):
    @app.workflow(unique=True, max_retries=0)
    def account(total: int):
        for name in "ab":
            total += added.wait(name=name) // divisors.get(5, 1)
            added.answer(Decimal(total))

    handle = app.workflow(name="flow")(lambda: str(added.ask(account.submit(0), 5))).submit()
    other = app.workflow(name="other")(lambda: str(added.ask(account.spec(0), 5))).submit()
    work()
    assert ("it has died" in error_of(handle), state_of(other)) == (True, "SCHEDULED")
    divisors.clear()
    app.client.redrive([handle.id])
    work()
    assert {handle.result(0), other.result(0)} == {"5", "10"}


@pytest.mark.parametrize("start", [False, True])
def test_a_child_with_a_mailbox_is_redriven_alone(app, account, divisors, after, start):
    @app.workflow
    def customer():
        account.submit(100)
        taskq.sleep("long", 100 * HOUR)

    customer.submit()
    after()
    added.send(account.spec(0), 5, start=start)
    after(HOUR)
    with pytest.raises(taskq.RequestRefused, match="redrive"):
        added.send(account.spec(0), 1, start=start)
    divisors.clear()
    assert app.client.redrive([one.id for one in app.client.dead()]) == [None]
    added.send(account.spec(0), 1, start=start, key="a")
    after()
    assert ask(account.spec(0), 0, "a") == 106


@pytest.mark.parametrize(("verb", "result"), [("redrive", 5), ("delete", -1), ("cancel", -1)])
def test_its_parent_waits_for_the_operator(app, divisors, after, verb, result):
    seen = []

    @app.workflow(unique=True, max_retries=0)
    def total() -> int:
        return sum(item // divisors.get(item, 1) for item in added.each(idle=HOUR))

    @app.workflow
    def parent():
        child = total.submit()
        with taskq.shield():
            try:
                seen.append(child.result())
            except taskq.TaskFailed:
                seen.append(-1)

    handle = parent.submit()
    after()
    added.send(total.spec(), 5)
    after(2 * HOUR)
    assert not seen
    divisors.clear()
    (dead,) = app.client.dead()
    getattr(app.client.actions, verb)([handle.id if verb == "cancel" else dead.id])
    after(1, 2 * HOUR)
    assert seen == [result]
    if verb == "cancel":
        app.client.actions.redrive([dead.id])
        after(1, 2 * HOUR)
        assert app.client.status(dead.id).state.name == "CANCELLED"


@pytest.mark.parametrize("verb", ["cancel", "delete"])
def test_the_end_of_a_dead_child_ends_the_ask_of_its_parent(app, account, after, verb):
    handle = app.workflow(name="flow")(lambda: added.ask(account.submit(0), 5)).submit()
    after(1)
    (dead,) = app.client.dead()
    app.client.cancel(dead.id) if verb == "cancel" else app.client.delete_dead([dead.id])
    after(1)
    assert "NotAnswered" in error_of(handle)


def test_a_redrive_goes_on_with_a_child_that_has_restarted(app, divisors, after):
    begun = []

    @app.workflow(max_retries=0)
    def child(total: int) -> int:
        if not total:
            taskq.step("begin", begun.append, 1)
            taskq.restart(5)
        return total // divisors.get(total, 1)

    handle = app.workflow(name="parent")(lambda: child.submit(0).result()).submit()
    after(1)
    divisors.clear()
    app.client.redrive([handle.id])
    after(1)
    assert (handle.result(0), begun) == (5, [1])


@pytest.mark.parametrize(("verb", "balance"), [("redrive", 106), ("delete", 1)])
def test_no_signal_starts_a_workflow_beside_a_dead_one(
    app, account, divisors, after, verb, balance
):
    handle = account.submit(100)
    added.send(handle, 5)
    after(HOUR, 20 * 24 * HOUR)
    with pytest.raises(taskq.RequestRefused, match=f"{handle.id} has died .* redrive it"):
        added.send(account.spec(0), 1, start=True, key="a")
    divisors.clear()
    getattr(app.client.actions, verb)([handle.id])
    assert added.send(account.spec(0), 1, start=True, key="a")
    after()
    assert ask(account.spec(0), 0, "a") == balance


def test_start_needs_the_spec_of_a_unique_workflow(app):
    plain = app.task(name="plain", unique=True)(lambda: None)
    flow = app.workflow(name="flow")(lambda: None)
    for to, text in ((plain.spec(), "not a workflow"), (flow.spec(), "unique"), ("key", "spec")):
        with pytest.raises((TypeError, ValueError), match=text):
            added.send(to, 1, start=True)
    assert not list(app.client.tasks())


# --- ask ------------------------------------------------------------------------------------------


def test_an_ask_waits_for_its_answer(cart, work):
    ann = cart.spec("ann")
    with ThreadPoolExecutor() as pool:
        plain = pool.submit(added.ask, ann, 2, start=True, timeout=30)
        until(work)
        assert plain.result() == Decimal(2)
        awaited = pool.submit(asyncio.run, added.ask_async(ann, 3, timeout=30))
        until(work)
        assert awaited.result() == Decimal(5)


def test_the_asker_hears_why_there_is_no_answer(app, cart, work):
    handle = cart.submit("ann")
    with pytest.raises(TimeoutError, match="ask again with the key 'skipped'"):
        ask(handle, 0, "skipped")
    app.client.call(Deliver("added", "invalid", b'"two"', handle.id.bytes, ask=True))
    added.send(handle, 3, key="good")
    work()
    added.send(handle, 4, key="late")
    handle.cancel(force=True)
    for key, text in (
        ("skipped", "gone on without answering"),
        ("invalid", "cannot decode the signal"),
        ("late", "ended as cancelled without reading"),
    ):
        with pytest.raises(taskq.NotAnswered, match=text):
            ask(handle, 0, key)
    assert ask(handle, 0, "good") == 3


def test_the_maker_of_a_reading_task_may_answer(app, work):
    @app.workflow
    async def flow():
        for number in range(3):
            if item := await asyncio.create_task(added.wait_async(name=str(number))):
                added.answer(Decimal(item))

    handle = flow.submit()
    for item in (1, 0, 2):
        added.send(handle, item, key=str(item))
    work()
    assert [ask(handle, 0, key) for key in "12"] == [1, 2]


def test_each_signal_may_have_a_handler_of_its_own(app, after):
    async def handle_one(item):
        await taskq.sleep_async(f"think {item}", item)
        if item:
            added.answer(Decimal(item))

    @app.workflow
    async def flow():
        async with asyncio.TaskGroup() as group:
            async for item in added.each():
                group.create_task(handle_one(item))

    handle = flow.submit()
    for item in (2, 0, 1):
        added.send(handle, item, key=str(item))
    after(1, 1)
    assert [ask(handle, 0, key) for key in "12"] == [1, 2]
    with pytest.raises(taskq.NotAnswered, match="gone on"):
        ask(handle, 0, "0")


def test_a_handler_that_has_killed_its_workflow_answers_after_a_redrive(app, work):
    divisors = [1, 0]

    async def handle_one(item):
        added.answer(Decimal(await taskq.step_async("divide", lambda: item // divisors.pop())))

    @app.workflow(max_retries=0)
    async def flow():
        async with asyncio.TaskGroup() as group:
            async for item in added.each():
                group.create_task(handle_one(item))

    added.send(handle := flow.submit(), 7, key="a")
    work()
    app.client.redrive([handle.id])
    work()
    assert ask(handle, 0, "a") == 7


def test_a_loop_leaves_an_invalid_signal_unread(cart, after, caplog):
    handle = cart.submit("ann")
    taskq.Signal("added").send(handle, "ten")
    added.send(handle, 1)
    after(HOUR, 60)
    assert (handle.result(0), handle.status().unread_signals) == ([1], 1)
    assert caplog.text.count("which it cannot decode") == 1


@pytest.mark.parametrize("start", [True, False])
def test_a_key_counts_from_the_end_of_its_receiver(cart, after, start):
    cart.submit("ann")
    with pytest.raises(TimeoutError):
        added.ask(cart.spec("ann"), 1, key="a", start=start, timeout=0)
    after(HOUR, 60, 599)
    assert added.ask(cart.spec("ann"), 1, key="a", start=start, timeout=0) == 1


def test_the_key_of_an_ask_counts_while_its_receiver_is_kept(cart, after):
    ann = cart.spec("ann")
    added.send(ann, 2, start=True, key="sent")
    with pytest.raises(TimeoutError):
        ask(ann, 1, "asked")
    after(HOUR, 60, HOUR / 2)
    assert (ask(ann, 1, "asked"), added.send(ann, 2, start=True, key="sent")) == (3, True)


def test_a_workflow_may_ask_the_same_receiver_again(app, cart, work):
    @app.workflow
    def flow() -> list[Decimal]:
        keys = None, None, "a", "a"
        return [added.ask(cart.spec("ann"), 1, start=True, key=key) for key in keys]

    handle = flow.submit()
    work()
    assert handle.result(0) == [1, 2, 3, 3]


def test_a_workflow_that_asks_holds_no_worker(app, cart, work):
    @app.workflow
    def plain() -> Decimal:
        return added.ask(cart.spec("ann"), 2, start=True)

    @app.workflow
    async def coroutine() -> list[Decimal]:
        asks = [added.ask_async(cart.spec(user), 3, start=True) for user in ("ann", "bob")]
        return await asyncio.gather(*asks)

    first = plain.submit()
    work()
    second = coroutine.submit()
    work()
    assert (first.result(0), second.result(0)) == (2, [5, 3])


@pytest.mark.parametrize("end", [lambda: None, taskq.restart], ids=["ended", "restarted"])
def test_a_workflow_hears_that_there_is_no_answer(app, work, end):
    mute = app.workflow(name="mute", unique=True)(lambda: [added.wait(), end()])
    handle = app.workflow(name="flow")(lambda: added.ask(mute.spec(), 1, start=True)).submit()
    work()
    assert "without answering" in error_of(handle)


def test_a_redrive_after_a_time_out_asks_with_the_same_key(app, after):
    @app.workflow(unique=True)
    def slow():
        for count, _ in enumerate(added.each(), 1):
            taskq.sleep(f"think {count}", 10)
            added.answer(Decimal(count))

    @app.workflow
    def flow() -> Decimal:
        return added.ask(slow.spec(), 1, start=True, timeout=8)

    handle = flow.submit()
    after(8)
    assert "TimeoutError" in error_of(handle)
    app.client.actions.redrive([handle.id])
    after(2)
    assert handle.result(0) == 1


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_late_redrive_does_not_ask_a_second_workflow(app, after, is_deleted):
    payments = []

    @app.workflow(unique=True)
    def wallet():
        for count, amount in enumerate(added.each(idle=1)):
            taskq.sleep(f"bank {count}", 10)
            taskq.step(f"pay {count}", payments.append, amount)
            added.answer(Decimal(amount))

    @app.workflow(max_retries=1)
    def flow() -> Decimal:
        return added.ask(wallet.spec(), 100, start=True, timeout=8)

    handle = flow.submit()
    after()
    first = holder(app, wallet.spec())
    after(8, 2, 1)
    if is_deleted:
        app.client.actions.delete([first.id])
    for _ in range(1 + is_deleted):
        after(HOUR)
        app.client.redrive([handle.id])
        after(60, 60)
    assert payments == [100]
    assert "TimeoutError" in error_of(handle) if is_deleted else handle.result(0) == 100


@pytest.mark.parametrize("is_async", [False, True])
def test_a_loop_may_send_once_for_each_signal(app, cart, after, is_async):
    def plain():
        for count, (_, item) in enumerate(taskq.each(paid), 1):
            added.send(cart.spec("ann"), item, start=True)
            if count == 2:
                taskq.restart()

    async def coroutine():
        async for item in paid.each():
            await added.send_async(cart.spec("ann"), item, start=True)

    till = app.workflow(name="till")(coroutine if is_async else plain).submit()
    for item in range(1, 6):
        paid.send(till, item)
        after()
    first = holder(app, cart.spec("ann"))
    after(HOUR, 60)
    assert first.result(0) == [1, 2, 3, 4, 5]


def test_a_loop_may_repeat_a_key_and_be_followed_by_sends(app, cart, after):
    @app.workflow
    def till():
        for item in paid.each(idle=0):
            added.send(cart.spec("ann"), item, start=True, key=str(item))
            added.send(cart.spec("ann"), 10)
        added.send(cart.spec("ann"), 99)

    handle = till.submit()
    for item in (1, 2, 1):
        paid.send(handle, item)
    after()
    first = holder(app, cart.spec("ann"))
    after(HOUR, 60)
    assert first.result(0) == [1, 10, 2, 10, 10, 99]


def test_all_of_it_is_encrypted(broker):
    secret = taskq.Signal("secret", str, answer=str)
    last = taskq.Value("last", str)
    with taskq.App(broker.url, codec=taskq.Encrypted([taskq.Encrypted.create_key()])) as app:

        @app.workflow(unique=True)
        def echo():
            for text in secret.each():
                last.set(text)
                secret.answer(text)

        @app.workflow
        def flow() -> str:
            return secret.ask(echo.spec(), "swordfish", start=True, key="a")

        handle = flow.submit()
        broker.run(app, replay=True)
        again = secret.ask(echo.spec(), "", key="a", timeout=0)
        assert handle.result(0) == again == last.get(echo.spec()) == "swordfish"
    stored = broker._engine.machine.state.view.scan(b"", None, 1_000)
    assert stored
    assert b"swordfish" not in repr(stored).encode()


def test_a_step_that_a_signal_has_stopped_keeps_its_output(app, broker):
    @app.workflow
    async def flow():
        async def talk():
            taskq.current_task().write("half")
            await paid.send_async(taskq.current_task().id)
            await asyncio.sleep(60)

        talking = asyncio.create_task(taskq.step_async("talk", talk))
        await paid.wait_async()
        talking.cancel()
        await asyncio.wait([talking])
        await taskq.sleep_async("rest", 0)

    handle = flow.submit()
    broker.run(app)
    assert list(handle.stream(timeout=0)) == ["half"]


# --- deploys --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (lambda: list(added.each()), lambda: [next(added.each()), taskq.restart()]),
        (lambda: [added.wait(name=one) for one in "abcd"], lambda: list(added.each())),
        (lambda: list(taskq.each(added, paid)), lambda: list(paid.each())),
        (lambda: list(added.each()), lambda: next(added.each())),
    ],
    ids=["an earlier restart", "a loop in place of waits", "one kind less", "an earlier end"],
)
def test_new_code_cannot_forget_signals_in_silence(app, after, old, new):
    handle = app.workflow(name="flow")(old).submit()
    for item in (1, 2):
        added.send(handle, item)
    after()
    deploy(app, "flow")(new)
    added.send(handle, 3)
    after(*RELEASES)
    assert "has read a signal that this code passes over" in error_of(handle)


def test_an_earlier_gather_does_not_hide_forgotten_signals(app, after):
    kinds = [added, paid]

    @app.workflow
    async def flow():
        await asyncio.gather(taskq.step_async("a", int), taskq.step_async("b", int))
        async for _ in taskq.each(*kinds):
            pass

    paid.send(handle := flow.submit())
    after()
    kinds.remove(paid)
    added.send(handle, 1)
    after(*RELEASES)
    assert "passes over" in error_of(handle)


def test_a_child_between_two_loops_can_be_redriven(app, after):
    divisors = [1, 0]
    book = app.task(name="book", max_retries=0)(lambda total: total // divisors.pop())

    @app.workflow
    def flow():
        child = book.submit(sum(islice(added.each(), 2)))
        return [*added.each(idle=0), child.result()]

    handle = flow.submit()
    for item in (1, 2, 4):
        added.send(handle, item)
    after()
    app.client.redrive([handle.id])
    after()
    assert handle.result(0) == [4, 3]


def test_a_further_loop_does_not_repeat_a_send(app, cart, after):
    is_new = []

    @app.workflow
    def flow():
        next(paid.each())
        if is_new:
            list(paid.each(idle=0))
        added.send(cart.spec("ann"), 1, start=True)
        taskq.sleep("rest", 5)

    handle = flow.submit()
    for _ in range(2):
        paid.send(handle)
    after()
    first = holder(app, cart.spec("ann"))
    is_new.append(True)
    after(5, HOUR, 60)
    assert (state_of(handle), first.result(0)) == ("COMPLETED", [1])


def test_a_deploy_may_add_a_step_to_a_loop(app, after):
    seen, has_step = [], []

    @app.workflow
    def flow():
        for item in added.each(idle=HOUR):
            if has_step:
                taskq.step(f"see {item}", seen.append, item)

    handle = flow.submit()
    for item in (1, 2):
        added.send(handle, item)
    after()
    has_step.append(True)
    after(HOUR)
    assert (state_of(handle), seen) == ("COMPLETED", [1, 2])


@pytest.mark.parametrize("idle", [0, HOUR])
def test_old_code_leaves_a_loop_with_a_further_kind_to_new_code(app, after, idle):
    def code_with(*kinds, idle=HOUR):
        return lambda: [value for _, value in taskq.each(*kinds, idle=idle)]

    handle = app.workflow(name="flow")(code_with(added, paid)).submit()
    paid.send(handle, 1)
    after()
    deploy(app, "flow")(code_with(added, idle=idle))
    added.send(handle, 2)
    after(1, 2)
    deploy(app, "flow")(code_with(added, paid))
    after(60, HOUR)
    assert handle.result(0) == [1, 2]


def test_a_further_kind_does_not_reopen_a_loop(app, after):
    kinds = [added]

    @app.workflow
    def flow():
        items = list(taskq.each(*kinds, idle=1))
        taskq.sleep("ship", 5)
        return len(items)

    handle = flow.submit()
    after(1)
    kinds.insert(0, paid)
    paid.send(handle)
    after(5)
    assert handle.result(0) == 0


def test_asks_cannot_change_their_order(app, cart, broker):
    items = [1, 2]

    @app.workflow
    def flow():
        items.reverse()
        return [added.ask(cart.spec("ann"), item, start=True) for item in items]

    handle = flow.submit()
    broker.run(app)
    assert "changed their order" in error_of(handle)


def test_a_handler_that_has_answered_is_past_a_new_patch(app, work):
    sent, charged = [], []

    async def handle_one(item):
        if len(sent) > 2 and taskq.patched(f"fee {item}"):
            await taskq.step_async(f"charge {item}", charged.append, item)
        added.answer(Decimal(item))

    @app.workflow
    async def flow():
        async with asyncio.TaskGroup() as group:
            async for item in added.each():
                group.create_task(handle_one(item))

    handle = flow.submit()
    for item in (1, 2, 3, 4):
        sent.append(added.send(handle, item))
        work()
    assert charged == [3, 4]
