"""Async workflows: branches wait side by side, and every run takes the same way."""

# ruff: noqa: PLW0108

import asyncio
import contextlib
import inspect
import threading

import anyio
import pytest
import uvloop

import taskq
from taskq.workflows.coroutines import lookout
from tests.integration.workflows.conftest import deploy, error_of, state_of

go = taskq.Signal("go", str)


async def later(value, secs=0.0):
    await asyncio.sleep(secs)
    return value


def test_every_async_form(app, broker, work):
    @app.task
    async def double(number: int) -> int:
        return 2 * number

    @app.workflow
    async def everything():
        found = [await taskq.step_async("async", later, 1), await taskq.step_async("plain", int, 2)]
        await taskq.sleep_async("nap", 5)
        one, two = await double.submit_async(2), double.options(step="two").submit(3)
        assert await taskq.first_async("first", one, two) is one
        found += [await one, await two, *await taskq.gather_async("all", [double.spec(4)])]
        return *found, await go.wait_async(timeout=9), taskq.now("now") == broker.now

    handle = everything.submit()
    work()
    broker.advance(5)
    work()
    asyncio.run(go.send_async(handle, "Ann"))
    work()
    assert handle.result(0) == [1, 2, 4, 6, 8, "Ann", True]


def test_first_needs_no_await_without_other_branches(app, broker, work):
    child = app.task(name="child")(lambda number: number)

    @app.workflow
    async def race():
        handles = [child.options(step=f"c{n}", delay=n).submit(n) for n in (1, 2)]
        return await taskq.first("race", *handles, timeout=5)

    handle = race.submit()
    work()
    broker.advance(1)
    work()
    assert handle.result(0) == asyncio.run(race()) == 1


def test_a_suspension_waits_for_the_steps_of_other_branches(app, broker, work):
    effects, events = [], []

    async def slow(name):
        effects.append(await later(name, 0.01))

    async def branch():
        await taskq.step_async("one", slow, "one")
        await asyncio.sleep(0.002)
        await taskq.step_async("two", slow, "two")

    @app.workflow
    async def both():
        try:
            await asyncio.gather(taskq.sleep_async("nap", 5), branch())
        except asyncio.CancelledError:
            events.append("cancelled")
            return "swallowed"
        return "done"

    handle = both.submit()
    work()
    assert (state_of(handle), effects, events[0]) == ("SCHEDULED", ["one", "two"], "cancelled")
    broker.advance(5)
    work()
    assert (handle.result(0), effects) == ("done", ["one", "two"])


def test_results_are_handed_out_in_the_same_order_in_every_run(app, broker, work):
    orders = []
    child = app.task(name="child")(lambda name: name)

    @app.workflow
    async def mixed():
        order = []
        orders.append(order)

        async def note(awaitable):
            order.append(await awaitable)

        def signal_itself():
            go.send(handle, "signal")
            return "step"

        await asyncio.gather(
            note(child.options(step="late", delay=9).submit("late")),
            note(taskq.step_async("slow", later, "slow", 0.03)),
            note(go.wait_async()),
            asyncio.gather(note(child.options(delay=3).submit("early"))),
            note(taskq.step_async("step", signal_itself)),
        )
        await taskq.sleep_async("nap", 1)
        return order

    handle = mixed.submit()
    for _ in range(4):
        work()
        broker.advance(5)
    final = handle.result(0)
    assert final.index("signal") < final.index("step")
    assert final[3:] == ["early", "late"]
    assert all(order == final[: len(order)] for order in orders)


async def with_task_group(waits):
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(one) for one in waits]
    return [task.result() for task in tasks]


async def with_semaphore(waits):
    turn = asyncio.Semaphore(1)

    async def limited(one):
        try:
            async with turn:
                return await one
        finally:
            one.close()

    return await asyncio.gather(*map(limited, waits))


async def with_tasks(waits):
    tasks = [asyncio.create_task(one) for one in waits]
    return [await asyncio.shield(tasks[0]), await asyncio.wait_for(tasks[1], 60)]


async def as_completed(waits):
    return [await one for one in asyncio.as_completed([asyncio.create_task(w) for w in waits])]


@pytest.mark.parametrize("join", [with_task_group, with_semaphore, with_tasks, as_completed])
def test_branches_that_wait_for_each_other_are_suspended(app, broker, join):
    @app.workflow
    async def two():
        return await join([go.wait_async(name=name) for name in "ab"])

    handle = two.submit()
    for name in ("Ann", "Bob"):
        assert broker.run(app) == 1
        assert state_of(handle) == "SCHEDULED"
        go.send(handle, name)
    broker.run(app)
    assert handle.result(0) == ["Ann", "Bob"]


def test_a_branch_that_waits_for_a_lock_of_a_module_keeps_the_run_going(app, broker, monkeypatch):
    monkeypatch.setitem(globals(), "SHARED", shared := asyncio.Semaphore(0))
    effects = []

    async def ask():
        asyncio.get_running_loop().call_later(0.01, shared.release)  # as another run would
        async with shared:
            await taskq.step_async("ask", effects.append, "ask")

    @app.workflow
    async def approval():
        await asyncio.gather(go.wait_async(), ask())

    handle = approval.submit()
    broker.run(app)
    assert (state_of(handle), effects) == ("SCHEDULED", ["ask"])


def test_it_waits_for_the_least_that_a_branch_needs(app, broker):
    child, seen = app.task(name="child")(lambda: None), []

    async def branch(name, *delays):
        await taskq.gather_async(name, [child.options(delay=one).spec() for one in delays])
        await taskq.step_async(f"after {name}", seen.append, name)

    @app.workflow
    async def both():
        await asyncio.gather(branch("three", 5, 6, 7), branch("two", 1, 2))

    both.submit()
    broker.run(app)
    broker.advance(1)
    assert broker.run(app) == 1
    broker.advance(1)
    assert (broker.run(app), seen) == (2, ["two"])


def test_a_step_that_fails_lets_the_others_end(app, broker, work):
    effects = []

    async def flaky():
        effects.append("flaky")
        await asyncio.sleep(0.005)
        assert effects.count("flaky") > 1

    async def slow():
        effects.append("slow")
        await asyncio.sleep(0.02)

    @app.workflow(backoff=1)
    async def both():
        async with asyncio.TaskGroup() as group:
            group.create_task(taskq.step_async("flaky", flaky))
            group.create_task(taskq.step_async("slow", slow))

    handle = both.submit()
    work()
    assert state_of(handle) == "RETRYING"
    broker.advance(2)
    work()
    assert (state_of(handle), effects) == ("COMPLETED", ["flaky", "slow", "flaky"])


def test_a_stored_error_in_a_task_group_is_redriven(app, work):
    answers = [0, 1]

    @app.workflow(give_up_on=ZeroDivisionError)
    async def divide():
        return await with_task_group([taskq.step_async("a", lambda: 1 // answers.pop(0))])

    handle = divide.submit()
    work()
    assert "step 'a' failed with ZeroDivisionError" in error_of(handle)
    app.client.redrive([handle.id])
    work()
    assert handle.result(0) == [1]


def test_a_cancel_reaches_one_branch_and_the_same_in_every_run(app, broker, work):
    places = set()

    async def branch(name):
        try:
            await go.wait_async(name=name)
        except taskq.CancelRequested:
            places.add(name)
            raise

    @app.workflow(name="both")
    async def both():
        try:
            await with_task_group([branch("a"), branch("b")])
        except* taskq.CancelRequested:
            await taskq.step_async("undo", int)
            await taskq.sleep_async("nap", 5)
            raise

    handle, changed = both.submit(), both.submit()
    work()
    handle.cancel()
    changed.cancel()
    work()
    go.send(handle, "late")
    broker.advance(4)
    work()
    assert (state_of(handle), places) == ("SCHEDULED", {"a"})

    @deploy(app, "both")
    async def new():
        await asyncio.gather(branch("c"), branch("d"))

    broker.advance(1)
    work()
    assert state_of(changed) == state_of(handle) == "CANCELLED"


def test_an_async_workflow_below_a_plain_decorator(app, broker, work):
    async def nap():
        await taskq.sleep_async("nap", await taskq.step_async("secs", int, 5))
        return "rested"

    handle = app.workflow(lambda: nap()).submit()
    work()
    broker.advance(5)
    work()
    assert handle.result(0) == "rested"


def test_the_wrong_form_is_named(app, broker):
    @app.workflow
    async def blocks():
        taskq.sleep("nap", 1)

    handle = blocks.submit()
    awaits = app.workflow(lambda: taskq.step("a", later, 1)).submit()
    broker.run(app)
    assert "sleep() would block a coroutine; await sleep_async(...)" in error_of(handle)
    assert "a coroutine needs step_async" in error_of(awaits)


def test_plain_steps_run_side_by_side_in_threads(app, broker):
    together = threading.Barrier(40, timeout=30)

    @app.workflow
    async def many():
        steps = [taskq.step_async(f"step {number}", together.wait) for number in range(40)]
        return sorted(await asyncio.gather(*steps))

    handle = many.submit()
    broker.run(app)
    assert handle.result(0) == list(range(40))


def test_a_result_reaches_its_branch_while_another_works(app, broker):
    @app.workflow
    async def both():
        heard = asyncio.Event()

        async def work() -> bool:
            await go.send_async(handle, "Ann")
            return await heard.wait()

        async def listen():
            await go.wait_async()
            heard.set()

        await asyncio.gather(listen(), taskq.step_async("work", work))

    handle = both.submit()
    assert broker.run(app) == 1
    assert state_of(handle) == "COMPLETED"


def test_a_soft_time_limit_fails_the_step(app, broker, monkeypatch):
    limit_secs = 3_600
    skipped_secs = 0

    @app.on_process_start
    async def let_the_step_skip_time():
        loop = asyncio.get_running_loop()
        real_time = loop.time
        monkeypatch.setattr(loop, "time", lambda: real_time() + skipped_secs)

    async def outlast_the_limit():
        nonlocal skipped_secs
        skipped_secs = limit_secs
        await asyncio.Event().wait()

    @app.workflow(soft_timeout=limit_secs, max_retries=0)
    async def slow():
        await taskq.step_async("slow", outlast_the_limit)

    handle = slow.submit()
    broker.run(app)
    assert "step 'slow' failed with SoftTimeout" in error_of(handle)


def test_on_uvloop_with_a_task_factory_of_the_program(app, broker, monkeypatch):
    made = []

    def factory(loop, coroutine, **options):
        made.append(coroutine)
        return asyncio.Task(coroutine, loop=loop, **options)

    @app.on_process_start
    async def start():
        asyncio.get_running_loop().set_task_factory(factory)

    @app.workflow
    async def two():
        return await asyncio.gather(go.wait_async(), taskq.step_async("a", later, 1))

    handle = two.submit()
    monkeypatch.setattr(asyncio, "new_event_loop", uvloop.new_event_loop)
    broker.run(app)
    go.send(handle, "Ann")
    broker.run(app)
    assert handle.result(0) == ["Ann", 1]
    assert "Signal.wait_async" in {getattr(one, "__qualname__", "") for one in made}


@pytest.mark.parametrize("how", ["for", "anext", "with"])
def test_a_wait_inside_an_asynchronous_generator_is_suspended(app, broker, work, how):
    async def naps():
        nap = asyncio.create_task(taskq.sleep_async("nap", 60))
        await asyncio.wait([nap])
        yield "awake"

    @app.workflow
    async def sleeper():
        if how == "for":
            return [word async for word in naps()]
        if how == "anext":
            return [await anext(naps(), None)]
        async with contextlib.asynccontextmanager(naps)() as word:
            return [word]

    handle = sleeper.submit()
    work()
    assert state_of(handle) == "SCHEDULED"
    broker.advance(61)
    work()
    assert handle.result(timeout=0) == ["awake"]


def test_a_task_group_of_anyio_is_suspended(app, broker, work):
    @app.workflow
    async def side_by_side():
        lock, done = anyio.Lock(), []

        async def one(number):
            async with lock:
                await taskq.sleep_async(f"nap {number}", 60)
            done.append(await taskq.step_async(f"work {number}", later, number))

        async with anyio.create_task_group() as group:
            for number in range(2):
                group.start_soon(one, number)
        return done

    handle = side_by_side.submit()
    for _ in range(2):
        work()
        assert state_of(handle) == "SCHEDULED"
        broker.advance(61)
    work()
    assert handle.result(timeout=0) == [0, 1]


def test_a_task_of_anyio_that_has_not_begun_at_a_halt_is_awaited(app, broker):
    made = []

    async def spawning():
        async with anyio.create_task_group() as group:
            for _ in range(50):
                made.append(later(0))
                group.create_task(made[-1])
                await asyncio.sleep(0)

    @app.workflow
    async def leaving():
        await asyncio.wait(
            [asyncio.create_task(spawning()), asyncio.create_task(later(0))],
            return_when=asyncio.FIRST_COMPLETED,
        )

    leaving.submit()
    assert broker.run(app) == 1
    assert {inspect.getcoroutinestate(one) for one in made} == {inspect.CORO_CLOSED}


def test_a_branch_that_keeps_the_run_from_its_suspension_is_named(app, broker, monkeypatch, caplog):
    monkeypatch.setattr(lookout, "HELD_UP_SECS", 0.01)

    async def heartbeat():
        while "cannot be suspended" not in caplog.text:  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    @app.workflow
    async def beating():
        await asyncio.gather(heartbeat(), taskq.sleep_async("nap", 60))

    handle = beating.submit()
    broker.run(app)
    assert "heartbeat > sleep. Move that into a step" in error_of(handle)
    caplog.clear()
    asyncio.run(beating())  # only a warning
    assert "heartbeat > sleep" in caplog.text


def test_the_reason_of_a_task_group_names_the_step(app, work):
    async def cancelled():
        raise asyncio.CancelledError

    @app.workflow(max_retries=0)
    async def grouped():
        async with asyncio.TaskGroup() as group:
            group.create_task(taskq.step_async("charge", cancelled))

    handle = grouped.submit()
    work()
    assert "step 'charge' failed with CancelledError" in handle.status().reason
