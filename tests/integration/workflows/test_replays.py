"""A later run sees what an earlier one saw (W4), also after a deploy."""

import asyncio
import contextlib
import itertools
import threading
import time

import anyio
import pytest

import taskq
from taskq.workflows.coroutines import interruptions
from tests.integration.workflows.conftest import deploy, error_of, state_of

go = taskq.Signal("go", str)


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_gather_gives_each_spec_its_own_result(broker, is_encrypted):
    codec = taskq.Encrypted([taskq.Encrypted.create_key()]) if is_encrypted else "json"
    orders = itertools.permutations(["ann", "bob", "ann", "cy"])
    with taskq.App(broker.url, codec=codec) as app:
        upper, title = app.task(name="upper")(str.upper), app.task(name="title")(str.title)

        @app.workflow
        def month_end():
            names = next(itertools.islice(orders, 7, None))
            specs = [(title if name == "cy" else upper).spec(name) for name in names]
            return sorted(map(list, zip(names, taskq.gather("all", specs), strict=True)))

        handle = month_end.submit()
        broker.run(app)
        assert handle.result(0) == [["ann", "ANN"], ["ann", "ANN"], ["bob", "BOB"], ["cy", "Cy"]]


def test_specs_that_differ_only_in_options_are_told_apart(app, broker):
    region = app.task(name="region")(lambda: taskq.current_task().headers["region"])
    orders = iter([["eu", "us", "asia"], ["asia", "eu", "us"]])

    @app.workflow
    def report():
        return taskq.gather(
            "all", [region.options(headers={"region": one}).spec() for one in next(orders)]
        )

    handle = report.submit()
    broker.run(app)
    assert handle.result(0) == ["asia", "eu", "us"]


@pytest.mark.parametrize("how", ["submit", "gather"])
@pytest.mark.parametrize("keeps_name", [False, True])
def test_a_child_whose_task_has_moved_is_the_same_step(app, broker, how, keeps_name):
    charged, tasks = [], {}

    def charge(number):
        charged.append(number)

    @app.workflow
    def order():
        if how == "submit":
            tasks["charge"].submit(1).result()
        else:
            taskq.gather("charges", [tasks["charge"].spec(n) for n in (1, 2)])
        go.wait()

    tasks["charge"] = app.task(name="tasks.charge")(charge)
    handle = order.submit()
    broker.run(app)
    before = list(charged)
    if not keeps_name:
        del app._tasks["tasks.charge"]
    tasks["charge"] = app.task(name="billing.charge")(charge)
    go.send(handle, "now")
    broker.run(app)
    assert (state_of(handle), charged) == ("COMPLETED", before)


def test_another_task_with_the_same_last_name_runs_with_a_warning(app, broker, caplog):
    sent = []
    mail = app.task(name="mail.send")(lambda: sent.append("mail"))
    sms = app.task(name="sms.send")(lambda: sent.append("sms"))
    tasks = [mail]
    handle = app.workflow(lambda: ([one.submit().result() for one in tasks], go.wait())).submit()
    broker.run(app)
    tasks.insert(0, sms)
    go.send(handle, "now")
    broker.run(app)
    assert (state_of(handle), sent) == ("COMPLETED", ["mail", "sms"])
    assert "submits sms.send where it has submitted mail.send" in caplog.text


@pytest.mark.parametrize("change", ["elsewhere", "not run"])
def test_a_child_is_made_anew_unless_the_old_one_did_its_work_here(app, broker, change):
    sent = []
    name = "survey.send" if change == "elsewhere" else "unknown.send"
    app.task(name="survey.send")(lambda: sent.append("old"))
    tasks = [app.by_name(name)]

    @app.workflow
    def trial():
        if change == "not run":
            tasks[-1].options(delay=50).submit().result()
        elif len(tasks) == 1:
            tasks[0].submit()
        taskq.sleep("trial", 50)
        if change == "elsewhere":
            tasks[-1].submit().result()

    handle = trial.submit()
    broker.run(app)
    del app._tasks["survey.send"]
    tasks.append(app.task(name="invoices.send")(lambda: sent.append("new")))
    for _ in range(15):
        broker.advance(100)
        broker.run(app)
    assert (state_of(handle), sent) == ("COMPLETED", ["old", "new"][change == "not run" :])


def test_a_replay_ends_the_same_one_of_nested_time_outs(app, broker):
    tried = []

    async def hang(bank):
        tried.append(bank)
        await asyncio.sleep(600)

    @app.workflow
    async def order():
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(1.5):
                for bank in range(9):
                    await by_wait_for(taskq.step_async(f"bank {bank}", hang, bank), 1)
        await taskq.sleep_async("ship tomorrow", 60)

    handle = order.submit()
    broker.run(app)
    before = list(tried)
    broker.advance(60)
    broker.run(app)
    assert (state_of(handle), tried) == ("COMPLETED", before)


async def by_wait_for(step, secs):
    with contextlib.suppress(TimeoutError):
        return await asyncio.wait_for(step, secs)


async def by_timeout_of_group(step, secs):
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(secs), asyncio.TaskGroup() as group:
            task = group.create_task(step)
        return task.result()


async def by_wait(step, secs):
    done, pending = await asyncio.wait([asyncio.create_task(step)], timeout=secs)
    for task in pending:
        task.cancel()
    return done.pop().result() if done else None


async def by_anyio(step, secs):
    with anyio.move_on_after(secs):
        return await step


@pytest.mark.parametrize("limit", [by_wait_for, by_timeout_of_group, by_wait, by_anyio])
def test_a_step_that_the_code_has_cancelled_stays_interrupted(app, broker, work, limit):
    tried = []

    async def first() -> str:
        tried.append("first")
        await asyncio.sleep(600 if len(tried) == 1 else 0)
        return "first"

    @app.workflow
    async def order():
        provider = await limit(taskq.step_async("first", first), 0.1)
        provider = provider or await taskq.step_async("second", str, "second")
        await taskq.sleep_async("cool off", 5)
        return provider

    handle = order.submit()
    work()
    broker.advance(5)
    work()
    assert handle.result(0) == "second"
    assert len(tried) <= 1  # on a busy machine it may not have begun


@pytest.mark.parametrize("limit", [by_wait_for, by_timeout_of_group, by_wait, by_anyio])
def test_a_replay_does_not_wait_for_the_time_out_again(app, broker, monkeypatch, limit):
    monkeypatch.setattr(interruptions, "POLL_SECS_MAX", 600)
    lengths = iter([0.1, 600])

    @app.workflow
    async def order():
        await limit(taskq.step_async("first", asyncio.sleep, 600), next(lengths))
        await go.wait_async()

    handle = order.submit()
    broker.run(app)
    go.send(handle, "now")
    broker.run(app)
    assert state_of(handle) == "COMPLETED"


def test_a_replay_ends_a_time_out_that_cancelled_a_step_later(app, broker, monkeypatch):
    monkeypatch.setattr(interruptions, "POLL_SECS_MAX", 0.1)
    lengths = iter([0.1, 600])

    @app.workflow
    async def order():
        first = asyncio.create_task(taskq.step_async("first", asyncio.sleep, 600))
        await asyncio.wait([first], timeout=next(lengths))
        await taskq.step_async("report", int)
        first.cancel()
        await go.wait_async()

    handle = order.submit()
    broker.run(app)
    go.send(handle, "now")
    broker.run(app)
    assert state_of(handle) == "COMPLETED"


def test_a_replay_that_misses_the_fallback_stops_instead_of_paying_again(app, broker):
    paid, fallbacks = [], iter(["invoice", "card"])

    @app.workflow
    async def order():
        fallback = next(fallbacks)
        await by_wait_for(taskq.step_async("bank", asyncio.sleep, 600), 0.1)
        await taskq.step_async(fallback, paid.append, fallback)
        await go.wait_async()

    handle = order.submit()
    broker.run(app)
    go.send(handle, "now")
    broker.run(app)
    assert "went on with 'invoice', but now with 'card'" in error_of(handle)
    assert paid == ["invoice"]


def test_a_replay_gives_earlier_results_while_it_waits_for_an_interruption(app, broker):
    @app.workflow
    async def hedged():
        async with asyncio.timeout(600):
            first = asyncio.create_task(taskq.step_async("first", asyncio.sleep, 600))
            await asyncio.sleep(0.05)
            answer = await taskq.step_async("second", str, "second")
            first.cancel()
            await asyncio.wait([first])
        await taskq.sleep_async("until tomorrow", 60)
        return answer, first.cancelled()

    handle = hedged.submit()
    broker.run(app)
    broker.advance(60)
    broker.run(app)
    assert handle.result(0) == ["second", True]


def test_the_late_result_of_a_thread_does_not_skip_the_fallback(app, broker, work):
    effects = []

    def first(loop, limit):
        loop.call_soon_threadsafe(limit.reschedule, 0)
        while not limit.expired():
            time.sleep(0.001)
        time.sleep(0.02)  # a fallback that does not wait comes first
        effects.append("first")

    @app.workflow
    async def order():
        try:
            async with asyncio.timeout(600) as limit:
                await taskq.step_async("first", first, asyncio.get_running_loop(), limit)
        except TimeoutError:
            await taskq.step_async("second", effects.append, "second")
            await taskq.sleep_async("cool off", 5)
            return "second"

    handle = order.submit()
    work()
    broker.advance(5)
    work()
    assert (handle.result(0), effects) == ("second", ["first", "second"])


def test_an_uncaught_time_out_lets_the_step_run_again(app, broker):
    delays = [600, 0]

    async def slow(limit):
        if delay := delays.pop(0):
            limit.reschedule(0)
            await asyncio.sleep(delay)

    @app.workflow(backoff=1)
    async def order():
        async with asyncio.timeout(600) as limit:
            await taskq.step_async("slow", slow, limit)

    handle = order.submit()
    broker.run(app)
    broker.advance(2)
    broker.run(app)
    assert (state_of(handle), delays) == ("COMPLETED", [])


def test_a_background_step_is_cancelled_at_the_same_point_in_every_run(app, broker, work):
    began = threading.Event()
    count = itertools.count()

    async def beat():
        next(count)
        began.set()
        await asyncio.sleep(600)

    @app.workflow
    async def order():
        beating = asyncio.create_task(taskq.step_async("beat", beat))
        await taskq.step_async("work", began.wait)
        beating.cancel()
        await asyncio.wait([beating])
        await taskq.sleep_async("cool off", 5)
        return beating.cancelled()

    handle = order.submit()
    broker.run(app)
    broker.advance(5)
    work()
    assert (handle.result(0), next(count)) == (True, 1)


@pytest.mark.parametrize("end", [int, taskq.restart])
def test_a_step_that_the_function_leaves_behind_is_reported(app, broker, caplog, end):
    async def listen():
        await taskq.step_async("file", str, await go.wait_async())

    @app.workflow
    async def order():
        listener = asyncio.create_task(listen())
        await taskq.sleep_async("nap", 5)
        return end() or listener.done()

    handle = order.submit()
    broker.run(app)
    go.send(handle, "note")
    broker.advance(5)
    broker.run(app)
    assert caplog.text.count("has ended without its step 'file'") == 1


@pytest.mark.parametrize("link", ["from", "during"])
def test_a_redrive_follows_the_cause_of_an_error(app, work, link):
    answers = [0, 1]

    @app.workflow(max_retries=0)
    def nightly():
        try:
            return taskq.step("load", lambda: 1 // answers.pop(0))
        except taskq.StepFailed as error:
            raise ImportError("no file") from (error if link == "from" else None)

    handle = nightly.submit()
    work()
    assert "no file" in error_of(handle)
    app.client.redrive([handle.id])
    work()
    assert handle.result(0) == 1


def test_a_task_that_is_called_directly_is_reported_once(app, broker, caplog):
    mail = app.task(name="mail directly")(lambda: None)
    app.workflow(lambda: (taskq.step("a", mail), mail(), mail())).submit()
    broker.run(app)
    assert caplog.text.count("calls the task mail directly directly") == 1


# --- patched --------------------------------------------------------------------------------------

WAITS = {
    "sleep": lambda child: taskq.sleep("nap", 5),
    "signal": lambda child: go.wait(),
    "timed signal": lambda child: go.wait(timeout=60),
    "child": lambda child: child.result(),
    "first": lambda child: taskq.first("race", child),
}


@pytest.mark.parametrize("wait", WAITS)
def test_patched_is_false_only_behind_the_place(app, broker, work, wait):
    late = app.task(name="late")(lambda: None)

    def code(is_new):
        def order():
            if not is_new:
                taskq.step("removed", int)
            taskq.sleep("first nap", 1)
            child = late.options(delay=5).submit()
            answers = [is_new and taskq.patched("check") and taskq.step("check", bool, 1)]
            WAITS[wait](child)
            return [*answers, is_new and taskq.patched("check"), is_new and taskq.patched("later")]

        return order

    old = app.workflow(name="order")(code(False))
    behind = old.submit()
    work()
    broker.advance(1)
    before = old.submit()
    work()
    new = deploy(app, "order")(code(True)).submit()
    for handle in (behind, before, new):
        go.send(handle, "now")
    for _ in range(3):
        broker.advance(5)
        work()
    assert behind.result(0) == [False, False, True]
    assert before.result(0) == new.result(0) == [True, True, True]


def test_the_wait_of_a_listener_does_not_stand_for_that_of_the_main_task(app, broker):
    note, answers = taskq.Signal("note"), []

    def code(is_new):
        async def order():
            listener = asyncio.create_task(note.wait_async())
            await taskq.step_async("reserve", int)
            answers.append(is_new and taskq.patched("deposit"))
            await go.wait_async()
            listener.cancel()

        return order

    handle = app.workflow(name="order")(code(False)).submit()
    broker.run(app)
    deploy(app, "order")(code(True))
    note.send(handle)
    broker.run(app)
    assert answers == [False, False]


def providers(paid, is_new):
    def pay(name):
        paid.append(name)
        assert name == "adyen" or len(paid) > 1

    def order():
        taskq.step("reserve", int)
        name = "adyen" if is_new and taskq.patched("adyen") else "stripe"
        taskq.step(name, pay, name)
        taskq.sleep("cool off", 5)

    return order


def test_a_step_that_awaits_its_retry_is_behind_the_place(app, broker):
    paid = []
    app.workflow(name="order")(providers(paid, False)).submit()
    broker.run(app)
    deploy(app, "order")(providers(paid, True))
    broker.advance(60)
    broker.run(app)
    assert paid == ["stripe", "stripe"]


def test_old_code_gives_a_patched_workflow_back(app, broker, caplog):
    paid = []
    handle = app.workflow(name="order")(providers(paid, True)).submit()
    broker.run(app)
    for is_new in (False, True):
        deploy(app, "order")(providers(paid, is_new))
        broker.advance(60)
        broker.run(app)
    assert (state_of(handle), paid) == ("COMPLETED", ["adyen"])
    assert (
        "has taken the way of patched('adyen'), but this code goes on with 'stripe'" in caplog.text
    )


def test_patched_in_a_branch_looks_at_that_branch_s_past(app, broker, work):
    def code(is_new):
        async def branch(name):
            await go.wait_async(name=name) if name == "b" else None
            answer = is_new and taskq.patched(name)
            await taskq.step_async(f"after {name}", int)
            return answer

        async def order():
            return await asyncio.gather(branch("a"), branch("b"), taskq.step_async("c", int))

        return order

    handle = app.workflow(name="order")(code(False)).submit()
    work()
    deploy(app, "order")(code(True))
    go.send(handle, "now")
    work()
    assert handle.result(0) == [False, True, 0]
