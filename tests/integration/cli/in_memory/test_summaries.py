"""What a person on call reads first, on the command line and in errors."""

import asyncio
import json
import re
from collections.abc import Iterator
from typing import Any

import pytest

import taskq as library
from taskq.cli.tasks import task as task_commands
from taskq.testing import Broker


@pytest.fixture
def app(broker: Broker) -> Iterator[library.App]:
    with library.App(broker.url, queue="shop") as made:
        yield made


def test_queues_and_top_say_how_far_a_queue_is_behind(broker: Broker, taskq: Any) -> None:
    client = broker.client()
    client.submit("reports", priority="low", delay=600)
    broker.advance(600 + 27 * 3_600)
    client.submit_many([{"queue": "reports"}, *[{"queue": "mail"}] * 9])
    assert re.search(r"reports +no worker +1 d 3 h", taskq("queues").stdout)
    assert re.search(r"behind.*\n +reports +no worker +1 d 3 h", taskq("top", "--once").stdout)
    queues = json.loads(taskq("queues", "--json").stdout)["queues"]
    assert [one["oldest_ready"] for one in queues] == [0, 27 * 3_600]
    broker.advance(60)  # nothing is written
    assert [one.oldest_ready for one in client.queues()] == [60, 27 * 3_600 + 60]


def test_arguments_can_be_read_whole(app: library.App, taskq: Any) -> None:
    task_id = str(app.task(name="cart")(lambda lines: lines).submit([*range(20_000), "LAST"]).id)
    short = taskq("status", task_id)
    assert ("LAST" in short.stdout, "--all" in short.stderr) == (False, True)
    assert re.search(r"submitted +\S+ [\d:]+ [A-Z+-]", short.stdout), "a time without a zone"
    assert "'LAST']" in taskq("status", task_id, "--all").stdout
    assert json.loads(taskq("status", task_id, "--all", "--json").stdout)["args"].endswith("T']")


@pytest.mark.parametrize("options", [{}, {"max_retries": 5}])
@pytest.mark.parametrize("is_first", [True, False])
def test_a_retried_step_has_a_row(
    broker: Broker, app: library.App, taskq: Any, options: dict[str, int], is_first: bool
) -> None:
    cards: dict[str, int] = {}

    @app.workflow(name="order")
    def order() -> None:
        if not is_first:
            library.step("reserve", int)
        library.step.options(**options)("Ann's card", lambda: cards["Ann"])
        library.Signal("approved", str).wait()

    task_id = str(order.submit().id)
    broker.run(app)
    assert re.search(r"Ann's card +step +retrying .*KeyError", taskq("status", task_id).stdout)
    cards["Ann"] = 1
    broker.advance(60)
    broker.run(app)
    assert "retrying" not in taskq("status", task_id).stdout


def test_failures_of_two_steps_are_two_groups(broker: Broker, app: library.App) -> None:
    def pay(who: str) -> None:
        raise ValueError(who)

    def ship(who: str) -> None:
        raise ValueError(who)

    @app.workflow(name="order", max_retries=0)
    def order(who: str, pays: bool) -> None:
        library.step(f"for {who}", pay if pays else ship, who)

    app.submit_many(order.spec(who, pays) for who in ("Ann", "Bob") for pays in (True, False))
    broker.run(app)
    groups = [(one.place.split()[-1], one.dead) for one in app.client.failures().groups]
    assert groups == [("pay", 2), ("ship", 2)]


def test_workflows_are_listed_by_what_they_wait_for(
    broker: Broker, app: library.App, taskq: Any
) -> None:
    child = app.workflow(name="child")(lambda: library.Signal("never", str).wait())
    approved = library.Signal("approved", str, answer=int)
    waits = {
        "signal:approved": lambda: approved.wait(timeout=60),
        "sleep": lambda: library.sleep("nap", 60),
        "child": lambda: child.submit().result(),
        "answer": lambda: approved.ask(ids["sleep"], "Ann"),
    }
    order = app.workflow(name="order")(lambda wait: waits[wait]())
    ids = {wait: str(order.submit(wait).id) for wait in waits}
    broker.run(app)
    for wait, task_id in ids.items():
        found = json.loads(taskq("tasks", "--waits-for", wait, "--json").stdout)["tasks"]
        assert [one["id"] for one in found] == [task_id], wait
    assert 'the signal "approved"' in taskq("tasks", "--state", "suspended").stdout
    assert "signal:NAME" in taskq("tasks", "--waits-for", "approved").stderr


def test_each_of_many_waits_finds_its_workflow(broker: Broker, app: library.App) -> None:
    signals = [library.Signal(name, str) for name in ("legal", "sales", "board")]

    @app.workflow(name="deal")
    async def deal() -> None:
        naps = [library.sleep_async(f"nap {number}", 60) for number in range(101)]
        await asyncio.gather(*naps, *(one.wait_async() for one in signals))

    handle = deal.submit()
    task_id = handle.id
    broker.run(app)
    for wait in ("sleep", "signal:legal", "signal:sales", "signal:board"):
        assert [one.id for one in app.client.search(waits_for=wait)] == [task_id]
    signals[1].send(handle, "yes")
    broker.run(app)
    assert not list(app.client.search(waits_for="signal:sales"))
    assert '"legal" and the signal "board" and 100 more' in str(app.client.explain([task_id]))


def test_a_wait_names_the_missing_worker(
    app: library.App, taskq: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    handle, cause = app.task(name="add")(lambda: 1).submit(), "No worker serves queue shop"
    with pytest.raises(TimeoutError, match=cause):
        handle.result(timeout=0.25)
    assert cause in taskq("submit", "shop", "add", "--wait", "--timeout", "0.05", "--json").stdout
    assert cause in taskq("result", str(handle.id)).stderr
    notes: list[str] = []
    monkeypatch.setattr(task_commands, "_SILENT_SECS", 0.01)
    monkeypatch.setattr(task_commands, "note", lambda text: (notes.append(text), handle.cancel()))
    taskq("result", str(handle.id), "--wait")
    assert cause in notes[0]
