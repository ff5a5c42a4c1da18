"""Graphs, chains and groups: order, results, failures and cancels."""

import asyncio
import json
from datetime import timedelta
from typing import Any

import pytest

import taskq
from taskq.app import graph_run
from taskq.testing import Broker
from tests.integration.workflows.conftest import Work, error_of, state_of


class Shop:
    """Tasks that note their calls. Those whose argument is in `broken` fail."""

    def __init__(self, app: taskq.App) -> None:
        self.calls: list[object] = []
        self.broken: set[object] = set()

        @app.task(name="echo", max_retries=0)
        def echo(value):
            self.calls.append(value)
            if isinstance(value, str) and value in self.broken:
                raise OSError(f"{value} is broken")
            return value

        @app.task(name="add")
        def add(a: int, b: int = 1) -> int:
            return a + b

        @app.task(name="total")
        async def total(numbers: list[int]) -> int:
            return sum(numbers)

        self.echo, self.add, self.total = echo, add, total


@pytest.fixture
def shop(app: taskq.App) -> Shop:
    return Shop(app)


def steps_of(app: taskq.App, handle: taskq.Handle) -> dict[str, Any]:
    return {step.name: step for step in app.client.steps.read(handle.id, value_size=10_000).steps}


def test_results_become_arguments(app: taskq.App, shop: Shop, work: Work) -> None:
    graph = app.graph()
    ten = graph.add(shop.add.spec(9))
    sums = [graph.add(shop.add.spec(ten.value, b=more)) for more in (1, 2)]
    handle = graph.submit(shop.echo.spec({"all": [one.value for one in sums], "ten": ten.value}))
    work()
    assert handle.result(0) == app.handle(handle.id).result(0) == {"all": [11, 12], "ten": 10}
    assert json.loads(steps_of(app, handle)["(plan)"].value) == [
        ["add", "add", []],
        ["add 2", "add", [0]],
        ["add 3", "add", [0]],
        ["echo", "echo", [1, 2, 0]],
    ]


def test_a_graph_waits_for_all_parts_and_can_be_submitted_again(
    app: taskq.App, shop: Shop, broker: Broker, work: Work
) -> None:
    graph = app.graph()
    late = graph.add(shop.echo.options(delay=60, step="late").spec("late"))
    graph.add(shop.echo.spec("after"), after=late, name="next")
    early = graph.add(shop.echo.spec("early"))
    handles = [graph.submit(early), graph.submit()]
    work()
    assert shop.calls == ["early", "early"]
    assert handles[0].status().waits.text == 'It is waiting for the part "late".'
    broker.advance(60)
    work()
    assert [one.result(0) for one in handles] == ["early", None]
    assert sorted(shop.calls[2:]) == ["after", "after", "late", "late"]
    assert list(steps_of(app, handles[0])) == ["(plan)", "late", "echo", "next"]


def test_a_part_does_not_wait_for_others_of_its_depth(
    app: taskq.App, shop: Shop, work: Work
) -> None:
    slow = shop.echo.options(delay=timedelta(hours=1)).spec("slow")
    taskq.group(taskq.chain(slow, shop.echo), taskq.chain(shop.add.spec(1), shop.echo)).submit()
    work()
    assert shop.calls == [2]


def test_a_stage_takes_one_wake(app: taskq.App, shop: Shop, broker: Broker) -> None:
    handle = taskq.chain(taskq.group(map(shop.add.spec, range(50))), shop.total).submit()
    assert broker.run(app) == 51 + 3
    assert handle.result(0) == sum(range(1, 51))


def test_links_of_a_chain(shop: Shop, work: Work) -> None:
    add, echo = shop.add, shop.echo
    handles = [
        taskq.chain(add.spec(1), add, add.options(priority="high")).submit(),
        taskq.chain(add.spec(1), lambda two: add.spec(10, two)).submit(),
        taskq.chain([echo.spec("a"), echo.spec("b")]).submit(),
        taskq.chain(add.spec(1), taskq.group(add, lambda two: add.spec(two, 5)), echo).submit(),
        taskq.chain(
            add.spec(1), lambda two: taskq.group(add.spec(two, n) for n in (1, 2))
        ).submit(),
        taskq.chain(add.spec(1), taskq.chain(add, add)).submit(),
    ]
    work()
    assert [one.result(0) for one in handles] == [4, 12, "b", [3, 7], [3, 4], 4]
    assert shop.calls.index("a") < shop.calls.index("b")


def test_one_graph_may_be_added_twice(shop: Shop, work: Work) -> None:
    twice = taskq.chain(shop.add, shop.add)
    handle = taskq.chain(shop.add.spec(0), twice, twice).submit()
    work()
    assert handle.result(0) == 5


def test_a_graph_with_options_is_a_child_of_its_own(app: taskq.App, shop: Shop, work: Work) -> None:
    inner = taskq.chain(shop.add.spec(1), shop.add)
    graph = app.graph()
    parts = [graph.add(inner.options(tags=["a:b"])), graph.add(inner, name="b"), graph.add(inner)]
    parts.append(graph.add(inner.spec()))
    handle = graph.submit(shop.total.spec([one.value for one in parts]))
    work()
    assert handle.result(0) == 12
    steps = steps_of(app, handle)
    assert list(steps) == ["(plan)", "taskq.graph", "b", "add", "taskq.graph 2", "add 2", "total"]
    assert steps["b"].child_has_steps


def test_independent_parts_go_on_and_a_redrive_repeats_what_failed(
    app: taskq.App, shop: Shop, work: Work
) -> None:
    shop.broken = {"a", "c"}
    lines = [taskq.chain(shop.echo.spec(one), shop.echo.spec(f"after {one}")) for one in "abc"]
    handle = taskq.group(lines).submit()
    work()
    assert sorted(shop.calls) == ["a", "after b", "b", "c"]
    assert "the part 'echo' and 1 more have failed" in error_of(handle)
    assert "OSError: a is broken" in error_of(handle)
    shop.broken, shop.calls = set(), []
    app.client.redrive([handle.id])
    work()
    assert handle.result(0) == ["after a", "after b", "after c"]
    assert sorted(shop.calls) == ["a", "after a", "after c", "c"]


def test_a_redrive_from_a_part(app: taskq.App, shop: Shop, work: Work) -> None:
    shop.broken = {"c"}
    handle = taskq.chain(shop.echo.options(step=one).spec(one) for one in "abc").submit()
    work()
    shop.broken = set()
    app.client.steps.redrive(handle.id, from_step="b")
    work()
    assert (handle.result(0), shop.calls) == ("c", [*"abc", *"bc"])


def test_a_cancel_ends_open_parts_and_starts_no_more(
    app: taskq.App, shop: Shop, work: Work
) -> None:
    late = shop.echo.options(delay=60, step="late").spec("late")
    handle = taskq.chain(shop.echo.spec("first"), late, shop.echo).submit()
    work()
    handle.cancel()
    work()
    assert (state_of(handle), shop.calls) == ("CANCELLED", ["first"])
    assert steps_of(app, handle)["late"].outcome == "cancelled"


def test_in_a_workflow_a_graph_is_a_child(app: taskq.App, shop: Shop, work: Work) -> None:
    def line(number: int) -> taskq.Graph[int]:
        return taskq.chain(shop.add.spec(number), shop.echo)

    @app.workflow
    def plain() -> list[int]:
        one = line(0).submit().result()
        two = line(one).options(step="again").submit().result()
        return taskq.gather("both", [line(two).spec(), line(10).spec()])

    @app.workflow
    async def awaited() -> int:
        return await (await line(20).submit_async())

    handles = plain.submit(), awaited.submit()
    work()
    assert [one.result(0) for one in handles] == [[3, 11], 21]
    assert sorted(shop.calls) == [1, 2, 3, 11, 21]
    assert (plain(), asyncio.run(awaited())) == ([3, 11], 21)


def test_a_workflow_as_a_part(app: taskq.App, shop: Shop, broker: Broker, work: Work) -> None:
    @app.workflow
    def later(number: int) -> int:
        taskq.sleep("pause", 60)
        return number

    async def submit() -> taskq.AsyncHandle[int]:
        return await taskq.chain(shop.add.spec(1), later, shop.add).submit_async()

    handle = asyncio.run(submit())
    work()
    broker.advance(60)
    work()
    assert asyncio.run(handle.result(0)) == 3


def test_a_unique_graph(app: taskq.App, shop: Shop, work: Work) -> None:
    def submit(number: int) -> taskq.Handle[int]:
        return app.graph(unique=True).submit(shop.echo.options(delay=1).spec(number))

    one = submit(1)
    work()
    assert submit(1) == one != submit(2)
    named = taskq.group().options(unique="nightly")
    assert named.submit() == named.submit()


def test_a_scheduled_graph(app: taskq.App, shop: Shop, broker: Broker, work: Work) -> None:
    app.periodic(taskq.chain(shop.add.s(1), shop.echo), every=600, name="report")
    app.sync_schedules()
    for _ in range(2):
        broker.advance(600)
        work()
    assert shop.calls == [2, 2]


def test_the_graph_goes_to_a_queue_that_the_app_serves(app: taskq.App, work: Work) -> None:
    @app.task(queue="images")
    def resize(path):
        return path

    foreign = app.by_name("node.fetch").options(queue="node").spec()
    graphs = [taskq.chain(foreign, resize), taskq.group(), taskq.group().options(queue="mine")]
    assert [one.spec().queue for one in graphs] == ["images", "images", "mine"]
    handle = graphs[0].submit()
    work()
    session = app.client.worker()
    session.complete(session.claim(["node"])[0], b'"a.png"')
    work()
    assert handle.result(0) == "a.png"


def test_mistakes_are_named_before_the_submit(app: taskq.App, shop: Shop) -> None:
    graph = app.graph()
    part = graph.add(shop.add.spec(1), name="one")
    for call, kind, text in [
        (lambda: shop.add.submit(part.value), TypeError, r"pass \.spec\(\.\.\.\) to graph\.add"),
        (lambda: f"{part.value}.png", TypeError, "<Part one>> stands for the result"),
        (lambda: part.value["url"], TypeError, "Pass it whole"),
        (lambda: part.value.url, AttributeError, "cannot read .url"),
        (lambda: shop.echo.spec({part.value: 1}), TypeError, "has the key"),
        (lambda: shop.echo.spec([part.value, object()]), TypeError, r"value\[1\] is an object"),
        (lambda: app.graph().submit(shop.add.spec(part.value)), ValueError, "another graph"),
        (lambda: graph.submit(shop.add.options(step="one").spec(1)), ValueError, "used twice"),
        (lambda: graph.add(shop.add(1)), TypeError, "must be task.spec"),
        (lambda: graph.add(shop.add.spec(1), after=["one"]), TypeError, "after: must be parts"),
        (lambda: graph.options(retries=1), TypeError, "retries"),
        (lambda: taskq.chain(shop.add, shop.add).submit(), TypeError, "missing a required"),
        (lambda: taskq.chain(shop.add.spec(1), lambda _: 2).submit(), TypeError, "must return"),
        (lambda: graph.submit(shop.echo.spec("x" * (3 << 20))), ValueError, "at most 3145728"),
    ]:
        with pytest.raises(kind, match=text):
            call()
    assert list(app.client.tasks()) == []


def test_a_result_that_is_taken_is_kept(app: taskq.App, shop: Shop, work: Work) -> None:
    handle = taskq.chain(shop.add.options(keep_result=False).spec(1), shop.add).submit()
    work()
    assert handle.result(timeout=0) == 3


def test_a_placeholder_cannot_be_compared(shop: Shop) -> None:
    with pytest.raises(TypeError, match="has not run yet"):
        taskq.chain(shop.add.spec(1), lambda number: shop.echo.spec(number == 2)).submit()


def test_copies_of_a_large_result_do_not_fill_the_memory(
    app: taskq.App, broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(graph_run, "_HELD_SIZE_MAX", 150_000)
    large = app.task(name="large")(lambda: "x" * 100_000)
    size = app.task(name="size")(lambda text: len(text))  # noqa: PLW0108
    many = taskq.chain(large, taskq.group([size] * 5)).submit()
    too_many = taskq.chain(large, lambda text: size.spec([text] * 50_000)).submit()
    broker.run(app)
    assert many.result(timeout=0) == [100_000] * 5
    assert "'size' cannot be submitted: the results that it takes exceed" in error_of(too_many)
