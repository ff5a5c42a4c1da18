"""Workflows with the other options of a task."""

import pytest

import taskq
from tests.integration.workflows.conftest import state_of

go = taskq.Signal("go", int)


def test_a_suspended_workflow_keeps_its_key_but_neither_lane_nor_ttl(app, broker, work):
    child = app.task(name="child")(lambda: "packed")
    in_lane = {"lane": "north", "lane_concurrency": 1}

    @app.workflow(unique=True, ttl=5, timeout=5)
    def order(number):
        return child.options(**in_lane).submit().result(), go.wait()

    handle = order.options(**in_lane).submit(17)
    work()
    broker.advance(3600)
    assert order.submit(17) == handle
    go.send(handle, 1)
    work()
    assert handle.result(0) == ["packed", 1]


def test_a_wake_counts_against_the_rate_of_the_lane(app, broker):
    @app.workflow(lane="tenant", lane_rate="1/m")
    def order(tenant):
        return go.wait()

    handle = order.submit("north")
    broker.run(app)
    go.send(handle, 1)
    broker.run(app)
    assert handle.status().waits.code == "lane_rate_used"
    broker.advance(61)
    broker.run(app)
    assert handle.result(0) == 1


def test_children_parts_of_graphs_and_schedules_share_the_rate_of_their_lane(app, broker):
    started = []

    @app.task(lane="tenant", lane_rate="1/m")
    def call(tenant):
        started.append(broker.elapsed // 60)

    app.workflow(name="parent")(lambda: call.submit("north").result()).submit()
    taskq.group(call.spec("north"), call.spec("north")).submit()
    app.schedules.put("daily", call.spec("north"), cron="@daily").trigger()
    for _ in range(4):
        broker.run(app)
        broker.advance(61)
    assert started == [0, 1, 2, 3]


def test_hidden_values_reach_the_run(app, broker, work):
    @app.workflow(hide_args=True)
    def secret(word):
        return taskq.step("upper", word.upper) + str(go.wait())

    handle = secret.submit("sesame")
    work()
    assert [step.value for step in app.client.steps.read(handle.id).steps] == [None]
    go.send(handle, 1)
    work()
    assert handle.result(0) == "SESAME1"


def test_raw_workflows_and_children_of_every_form(app, work):
    @app.task(batch=10)
    def lengths(words: list[str]) -> list[int]:
        return [len(word) for word in words]

    echo = app.task(name="echo", raw=True)(lambda data: data)
    packed = app.task(name="packed", codec="msgpack")(lambda: {1: b"x"})
    silent = app.task(name="silent", keep_result=False)(lambda: 5)

    @app.workflow(raw=True)
    def whole(data):
        if data == b"again":
            taskq.restart(b"\xff")
        specs = [lengths.spec("four"), echo.spec(data), packed.spec(), silent.spec()]
        return repr([taskq.step("size", len, data), *taskq.gather("all", specs)]).encode()

    handle = whole.submit(b"again")
    work()
    assert handle.result(0) == repr([1, 4, b"\xff", {1: b"x"}, None]).encode()
    assert whole(b"again") == repr([1, 4, b"\xff", {1: b"x"}, 5]).encode()


def test_a_schedule_starts_a_workflow(app, broker, work):
    @app.periodic(every=60)
    @app.workflow(name="report")
    def report():
        taskq.sleep("collect", 10)

    app.sync_schedules()
    broker.advance(60)
    work()
    (task,) = app.client.tasks(name="report")
    broker.advance(10)
    work()
    assert state_of(app.handle(task.id)) == "COMPLETED"


def test_a_run_sees_only_its_own_headers(app, broker):
    @app.workflow
    def headers():
        taskq.sleep("nap", 0)
        return taskq.current_task().headers

    handle = headers.options(headers={"a": "b"}).submit()
    broker.run(app)
    assert handle.result(0) == {"a": "b"}


@pytest.mark.slow
def test_run_lets_a_plain_task_wait_for_another(app, broker):
    inner = app.task(name="inner")(lambda: 7)
    handle = app.task(name="outer")(lambda: inner.submit().result()).submit()
    broker.run(app)
    assert handle.result(0) == 7
