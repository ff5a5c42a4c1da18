"""Children, `gather`, `first`, and cancelling."""

# ruff: noqa: PLW0108

import json
import re
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import date

import pytest

import taskq
from taskq.testing import Broker
from tests.integration.workflows.conftest import deploy, error_of, state_of

go = taskq.Signal("go")


@pytest.fixture
def day(app):
    @app.task(name="day", max_retries=0)
    def day(number: int) -> date:
        return date(2031, 1, number)

    return day


def names_of(app, **filters):
    return sorted(task.name for task in app.client.tasks(**filters))


def test_a_child_is_submitted_once_and_its_result_is_typed(app, broker, work, day):
    ids = set()

    @app.workflow
    def parent():
        one, two = day.submit(1), day.options(step="other", queue="elsewhere").submit(2)
        ids.add((one.id, two.id))
        taskq.step("plain", lambda: str(day.submit(3).id))
        return (two.result() - one.result()).days, one.result().day

    handle = parent.submit()
    work()
    assert handle.result(0) == [1, 1]
    assert names_of(app, name="day") == ["day"] * 3
    ((one, _),) = ids
    assert app.client.status(one).parent == handle.id
    steps = app.client.steps.read(handle.id).steps
    assert [(one.name, one.kind) for one in steps[:2]] == [("day", "child"), ("other", "child")]


def test_a_child_that_nobody_waits_for_outlives_its_parent(app, work, day):
    handle = app.workflow(lambda: str(day.submit(1).id)).submit()
    work()
    assert app.handle(handle.result(0)).result(0) == date(2031, 1, 1)


def test_hooks_and_carried_variables_reach_a_child_once(broker):
    tenant, seen = ContextVar("tenant"), []
    with taskq.App(broker.url, carry=[tenant]) as app:
        child = app.task(name="child")(lambda: tenant.get())
        parent = app.workflow(name="parent")(lambda: child.submit().result())
        app.around_submit(lambda one, call_next: seen.append(one.name) or call_next(one))
        tenant.set("north")
        handle = parent.submit()
        broker.run(app)
        assert (handle.result(0), seen) == ("north", ["parent", "child"])


def test_every_end_of_a_child_is_an_exception_in_its_parent(app, broker, work, day):
    large = app.task(name="large")(lambda: "x" * (3 << 20))
    day.options(unique="taken", delay=1000).submit(1)

    @app.workflow
    def parent():
        later = day.options(queue="nobody", delay=500)
        children = [
            day.submit(99),
            later.options(step="cancelled").submit(1),
            app.by_name("unknown").options(queue="nobody", ttl=5).submit(),
            day.options(step="refused", unique="taken").submit(1),
            large.submit(),
        ]
        children[1].cancel()
        found = []
        for child in children:
            try:
                child.result()
            except taskq.TaskError as error:
                found.append(f"{type(error).__name__}: {error}")
        return found

    handle = parent.submit()
    work()
    broker.advance(5)
    work()
    dead, cancelled, expired, refused, too_large = handle.result(0)
    assert dead.startswith("TaskFailed: ValueError: day")
    assert (cancelled[:13], expired[:11]) == ("TaskCancelled", "TaskExpired")
    assert refused.startswith("TaskFailed: the child 'refused' was refused")
    assert too_large.startswith("TaskFailed:")


def test_the_time_out_of_a_result_is_a_timer(app, broker, work, day):
    @app.workflow
    def parent():
        child, count = day.options(delay=25).submit(1), 0
        while True:
            try:
                return count, child.result(timeout=10).day
            except TimeoutError:
                count += 1

    handle = parent.submit()
    for _ in range(4):
        work()
        broker.advance(9 if broker.elapsed == 20 else 10)
    assert handle.result(0) == [2, 1]


def test_gather_waits_for_all_and_keeps_the_order(app, broker, work, day):
    @app.workflow
    def parent(numbers, errors):
        assert taskq.gather("none", []) == []
        specs = (day.options(delay=9 - index).spec(one) for index, one in enumerate(numbers))
        found = taskq.gather("days", specs, errors=errors)
        return [one.day if isinstance(one, date) else type(one).__name__ for one in found]

    good, raising = parent.submit([1, 2, 3], "raise"), parent.submit([1, 0, "x"], "raise")
    returning = parent.submit([1, 99], "return")
    work()
    broker.advance(8)
    assert work() == 5  # no parent
    broker.advance(1)
    work()
    assert (good.result(0), returning.result(0)) == ([1, 2, 3], [1, "TaskFailed"])
    assert "ValueError: day" in error_of(raising)


def test_a_redrive_repeats_the_failed_children_of_a_gather(app, work):
    runs = []

    @app.task(max_retries=0)
    def odd(number):
        runs.append(number)
        assert number % 2 or runs.count(number) > 1
        return number

    handle = app.workflow(lambda: taskq.gather("all", map(odd.spec, range(4)))).submit()
    work()
    assert state_of(handle) == "DEAD"
    app.client.redrive([handle.id])
    work()
    assert (handle.result(0), runs) == ([0, 1, 2, 3], [0, 1, 2, 3, 0, 2])


@pytest.mark.slow
def test_a_gather_of_more_than_one_command(app, broker):
    square = app.task(name="square")(lambda number: number**2)
    handle = app.workflow(lambda: sum(taskq.gather("all", map(square.spec, range(1100))))).submit()
    assert broker.run(app) == 1102
    assert handle.result(0) == sum(number**2 for number in range(1100))


@pytest.mark.parametrize(("names", "text"), [("a", "now has 1"), ("ab", "now has other tasks")])
def test_a_gather_of_another_list_kills_the_task(app, broker, names, text):
    def gathering(names):
        return lambda: taskq.gather("all", [app.by_name(name).spec() for name in names])

    handle = app.workflow(name="parent")(gathering("aa")).submit()
    broker.run(app)
    deploy(app, "parent")(gathering(names))
    go.send(handle)
    broker.run(app)
    assert f"The step 'all' has gathered 2 children, but {text}" in error_of(handle)


def test_first_returns_the_same_handle_in_every_run(app, broker, work, day):
    @app.workflow
    def race(timeout):
        slow, quick = (day.options(step=f"d{n}", delay=n).submit(n) for n in (20, 10))
        winner = taskq.first("race", slow, quick, timeout=timeout)
        taskq.sleep("nap", 100)
        return winner.result().day

    patient, impatient = race.submit(None), race.submit(5)
    for _ in range(4):
        work()
        broker.advance(10 if broker.elapsed < 20 else 100)
    assert patient.result(0) == 10
    assert error_of(impatient).startswith("TimeoutError")


@pytest.mark.parametrize(
    ("mistake", "text"),
    [
        (lambda app, day: day.submit(), "missing a required argument"),
        (lambda app, day: app.submit_many([day.spec(1)]), "use gather, or a step"),
        (lambda app, day: taskq.gather("g", [day.submit(1)]), "must be made by task.spec"),
        (lambda app, day: taskq.gather("g", [], errors="skip"), 'must be "raise" or "return"'),
        (lambda app, day: taskq.first("f"), "pass at least one"),
        (lambda app, day: taskq.first("f", app.handle(bytes(16))), "a submit in this workflow"),
    ],
)
def test_a_mistake_kills_the_task_without_retries(app, broker, day, mistake, text):
    handle = app.workflow(lambda: mistake(app, day)).submit()
    broker.run(app)
    assert text in error_of(handle)


def test_a_parent_gives_way_in_a_full_cluster():
    with Broker(settings={"queue_depth_threshold": 3}) as broker, taskq.App(broker.url) as app:
        leaf = app.task(name="leaf")(lambda: 1)

        @app.workflow
        def tree(depth):
            first = leaf.submit()
            own = taskq.step("own", int, 0)
            specs = [tree.spec(depth - 1) if depth else leaf.spec() for _ in range(3)]
            return own + sum(taskq.gather("below", specs)) + first.result()

        handle = tree.submit(2)
        while state_of(handle) != "COMPLETED":
            assert broker.elapsed < 30
            broker.run(app)
            broker.advance(1)
        assert handle.result(0) == 40


# --- cancelling -----------------------------------------------------------------------------------


def test_a_cancel_is_raised_once_and_compensation_runs(app, broker, work, day):
    effects, failures = [], []
    app.on_failure(lambda run, error: failures.append(error))

    @app.workflow
    def order():
        taskq.step("charge", effects.append, "charge")
        parcel = day.options(delay=100).submit(1)
        try:
            parcel.result()
        except taskq.CancelRequested:
            with pytest.raises(taskq.TaskCancelled):
                parcel.result()
            taskq.step("refund", effects.append, "refund")
            taskq.sleep("apologise", 10)
            day.options(step="letter", delay=5).submit(2)
            raise

    handle = order.submit()
    work()
    handle.cancel()
    work()
    handle.cancel()
    broker.advance(10)
    work()
    assert (state_of(handle), effects, failures) == ("CANCELLED", ["charge", "refund"], [])
    broker.advance(5)
    work()
    assert [one.state.name for one in app.client.tasks(name="day")] == ["CANCELLED", "COMPLETED"]


def test_a_cancel_in_the_first_step_is_raised_at_the_next(app, work):
    effects = []

    @app.workflow
    def order():
        taskq.step("charge", lambda: handle.cancel() and None)
        try:
            taskq.step("ship", effects.append, "ship")
        except taskq.CancelRequested:
            taskq.step("refund", effects.append, "refund")
            return "refunded"

    handle = order.submit()
    work()
    assert (handle.result(0), effects) == ("refunded", ["refund"])


def test_a_result_that_came_before_the_cancel_wins_and_the_place_is_kept(app, broker, work):
    seen = []

    @app.workflow
    def order():
        go.wait()
        seen.append("signalled")
        try:
            taskq.sleep("nap", 10)
        except taskq.CancelRequested:
            go.wait(name="again")
            raise

    handle = order.submit()
    work()
    go.send(handle)
    handle.cancel()
    work()
    broker.advance(10)
    go.send(handle)
    work()
    assert (state_of(handle), seen) == ("CANCELLED", ["signalled"] * 2)


def test_new_code_without_that_place_does_not_go_on(app, broker):
    effects = []

    @app.workflow(name="order")
    def old():
        try:
            taskq.sleep("nap", 10)
        except taskq.CancelRequested:
            go.wait()

    handle = old.submit()
    broker.run(app)
    handle.cancel()
    broker.run(app)
    deploy(app, "order")(lambda: taskq.step("ship", effects.append, "ship"))
    go.send(handle)
    broker.run(app)
    assert (state_of(handle), effects) == ("CANCELLED", [])


def test_a_workflow_that_has_compensated_is_cancelled_although_new_code_returns(app, broker, work):
    @app.workflow(name="order")
    def old():
        try:
            taskq.sleep("cool off", 100)
        except taskq.CancelRequested:
            taskq.sleep("refund", 5)
            raise

    handle = old.submit()
    work()
    handle.cancel()
    work()
    deploy(app, "order")(lambda: "shipped")
    broker.advance(5)
    work()
    assert state_of(handle) == "CANCELLED"


@pytest.mark.parametrize("then", ["returns", "makes a step", "sleeps", "restarts", "waits for it"])
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("is_lost", [False, True])
def test_a_refused_child_does_not_go_unnoticed(app, work, day, caplog, then, is_async, is_lost):
    reindex = day.options(unique="index", **{"debounce" if is_lost else "delay": 5})
    holder = reindex.submit(1)

    def plain(is_first=True):
        child = reindex.submit(2) if is_first else None
        if then == "makes a step":
            taskq.step("more", int)
        elif then == "sleeps":
            taskq.sleep("more", 0)
        elif then == "restarts" and is_first:
            taskq.restart(False)
        elif then == "waits for it":
            with pytest.raises(taskq.TaskFailed):
                child.result()

    async def coroutine(is_first=True):
        child = await reindex.submit_async(2) if is_first else None
        if then == "makes a step":
            await taskq.step_async("more", int)
        elif then == "sleeps":
            await taskq.sleep_async("more", 0)
        elif then == "restarts" and is_first:
            taskq.restart(False)
        elif then == "waits for it":
            with pytest.raises(taskq.TaskFailed):
                await child

    handle = app.workflow(name="edit")(coroutine if is_async else plain).submit()
    work()
    is_unseen = then != "waits for it"
    if is_lost and is_unseen:
        assert "The child 'day' was refused" in error_of(handle)
        assert handle.status().attempt == 1
        holder.cancel()
        app.client.redrive([handle.id])
        work()
        assert [one.args for one in app.client.search(state="scheduled")] == ["2"]
    assert state_of(handle) == "COMPLETED"
    assert caplog.text.count("its child 'day' was refused") == (is_unseen and not is_lost)


@pytest.mark.parametrize("is_same", [True, False])
def test_a_redrive_goes_on_with_the_dead_child(app, work, is_same):
    charges, ids, state = [], [], {"is_broken": True, "number": 1}

    @app.task(max_retries=0)
    def ship(number):
        assert not state["is_broken"]
        return number

    @app.workflow(unique=["number"])
    def order(number):
        taskq.step("charge", charges.append, number)
        return taskq.gather("parcels", [ship.spec(number)])

    @app.workflow
    async def basket():
        child = await order.submit_async(state["number"])
        await taskq.step_async(f"note {state['is_broken']}", ids.append, child.id)
        return await child

    handle = basket.submit()
    work()
    assert "(in the child" in error_of(handle)
    reason = handle.status().reason
    assert reason.startswith("taskq.errors.TaskFailed: AssertionError")
    assert re.search(r"\(in the child '\S*order'\)", reason)
    state.update(is_broken=False, number=1 if is_same else 2)
    app.client.redrive([handle.id])
    work()
    assert handle.result(timeout=0) == [1]
    assert charges == [1]
    assert ids[0] == ids[1]
    assert list(app.client.dead()) == []


@pytest.mark.parametrize("method", ["submit", "submit_many", "submit_atomic"])
def test_a_client_submits_only_inside_a_step(app, broker, method):
    given = "plain" if method == "submit" else [{"queue": "plain"}]

    def send():
        getattr(app.client, method)(given)

    async def send_async():
        async with taskq.AsyncClient(broker.url) as client:
            await getattr(client, method)(given)

    refused = [app.workflow(one).submit() for one in (send, send_async)]
    app.workflow(name="in a step")(lambda: taskq.step("send", send)).submit()
    broker.run(app)
    for handle in refused:
        assert f"Client.{method}() would submit again in each run" in error_of(handle)
    assert len(list(app.client.tasks(queue="plain"))) == 1


@dataclass
class Paid:
    order: int


@dataclass
class Declined:
    order: int


@dataclass
class Pending(Paid):
    reason: str


@dataclass
class Refunded:
    order: int
    cents: int


@pytest.mark.parametrize("value", [Pending(17, "no funds"), Refunded(17, 5)])
@pytest.mark.parametrize("way", ["step", "child", "graph"])
def test_a_result_is_read_once_its_annotation_names_its_class(broker, way, value):
    charges, shipped = [], []

    def deployed(annotation):
        app = taskq.App(broker.url)

        def charge():
            charges.append(1)
            return value

        def ship(payment):
            shipped.append(payment)

        charge.__annotations__, ship.__annotations__ = (
            {"return": annotation},
            {"payment": annotation},
        )
        child, shipping = app.task(name="charge")(charge), app.task(name="ship")(ship)

        @app.workflow(name="order")
        def order():
            ship(taskq.step("charge", charge) if way == "step" else child.submit().result())

        return app, taskq.chain(child.spec(), shipping) if way == "graph" else order

    app, work = deployed(Paid)
    with app:
        task_id = work.submit().id
        broker.run(app)
        assert (state_of(app.handle(task_id)), shipped) == ("DEAD", [])
    app, _ = deployed(Paid | type(value))
    with app:
        app.client.redrive([task_id])
        broker.run(app)
    assert (charges, shipped) == ([1], [value])


def test_a_result_is_never_read_as_another_class(app, work):
    @app.task
    def charge() -> Paid | Declined:
        return Declined(17)

    @app.workflow
    def order():
        return isinstance(charge.submit().result(), Paid)

    alone, parent = charge.submit(), order.submit()
    work()
    with pytest.raises(TypeError, match="does not fit the return annotation"):
        alone.result()
    assert "does not fit the return annotation" in error_of(parent)
    assert json.loads(app.client.result(alone.id)) == {"order": 17}
    packed = app.task(name="packed", codec="msgpack")(charge.function).submit()
    work()
    del app._tasks["packed"]
    assert app.handle(packed.id).result() == {"order": 17}


@pytest.mark.parametrize("how", ["from the start", "with other arguments"])
def test_a_dead_child_that_a_redrive_has_replaced_never_runs_again(app, broker, work, how):
    charges, amounts = [], [1]

    @app.task(max_retries=0)
    def charge(amount):
        charges.append(amount)
        assert len(charges) > 1

    handle = app.workflow(name="order")(lambda: charge.submit(amounts[-1]).result()).submit()
    work()
    if how == "from the start":
        app.client.steps.redrive(handle.id)
    else:
        amounts.append(2)
        app.client.actions.redrive([handle.id])
    work()
    broker.advance(8 * 86_400)
    assert app.client.statuses([handle.id]) == [None]  # Retention has removed the workflow.
    (old,) = app.client.tasks(state="dead")
    with pytest.raises(taskq.RequestRefused, match="would repeat work"):
        app.client.steps.redrive(old.id)
    assert (work(), len(charges)) == (0, 2)


def test_a_redrive_also_replaces_dead_grandchildren_but_no_undo(app, work):
    fails = app.task(name="fails", max_retries=0)(lambda: 1 / 0)

    @app.workflow
    def payment():
        fails.submit()
        fails.options(step="later", delay=60).submit()
        with taskq.shield():
            fails.options(step="undo").submit()

    handle = app.workflow(name="order", max_retries=0)(
        lambda: payment.submit().result() / 0
    ).submit()
    work()
    app.client.steps.redrive(handle.id)
    charge, undo = sorted(one.id for one in app.client.tasks(state="dead"))
    assert len(list(app.client.tasks(state="cancelled"))) == 1
    app.client.steps.redrive(undo)
    with pytest.raises(taskq.RequestRefused, match="would repeat work"):
        app.client.steps.redrive(charge)
