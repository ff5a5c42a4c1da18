"""Finding tasks and acting on them, on the command line and in Python, with a broker in memory."""

import asyncio
import json
import shlex
import signal
import uuid
from typing import Any

import pytest

import taskq as library
from taskq.cli.terminal import progress
from taskq.client import Client
from taskq.client.calls.refusals import doubted
from taskq.client.core import Core
from taskq.client.submitting.terms import with_upgrade_hint
from taskq.commands import PurgeQueue
from taskq.errors import ConnectionFailed, ErrorCode, InvalidRequest, Refusal, as_exception
from taskq.messages.actions import ACT_COUNT_MAX, ActOnTasks
from taskq.testing import Broker
from taskq.text.refusal_text import unknown_type_text
from tests.unit.cli.documented import check

MANY = 2 * ACT_COUNT_MAX + 50


@pytest.fixture
def client(broker: Broker) -> Client:
    return broker.client()


def kill(client: Client, error: str = "KeyError: 'no order 7'", **options: Any) -> str:
    """Makes a dead task, and returns its id."""
    handle = client.submit("deadly", b'{"args": [7]}', name="charge", max_retries=0, **options)
    worker = client.worker()
    worker.fail(*worker.claim(["deadly"]), error)
    return str(handle.id)


def submit_many(client: Client) -> None:
    client.submit_many([{"queue": "q", "delay": 60}] * MANY)


def test_from_an_argument_to_its_task(broker: Broker, taskq: Any, monkeypatch: Any) -> None:
    with library.App(broker.url) as app:
        charge = app.task(name="charge", tags=["order_id"], keep_args=True)(lambda order_id: None)
        ids = {order: str(charge.submit(order).id) for order in (4711, 4712, "x" * 999)}
        scheduled = app.schedules.put("s", charge.s(9), every=3600).trigger()
        assert scheduled.status().tags == ("order_id:9",)
    worker = broker.client().worker()
    worker.complete(*worker.claim(["default"]))
    for width in ("80", "160"):
        monkeypatch.setenv("COLUMNS", width)
        shown = taskq("tasks", "--tag", "order_id:4711").stdout
        assert (ids[4711] in shown, ids[4712] in shown) == (True, False)
        assert (shown.count("4711") - ids[4711].count("4711"), "completed" in shown) == (2, True)
        assert max(map(len, taskq("tasks").stdout.splitlines())) <= int(width)
    assert "order_id:4711" in taskq("status", ids[4711]).stdout
    assert ids["x" * 999] in taskq("search", "--tag", "order_id:" + "x" * 999).stdout
    for command in (["tasks", "--limit", "1"], ["search", "4711"]):
        (task,) = json.loads(taskq(*command, "--json").stdout)["tasks"]
        assert (check("status", task)["args"], task["tags"]) == ("4711", ["order_id:4711"])
    assert check("tasks", json.loads(taskq("tasks", "--count", "--json").stdout), 1)["count"] == 4


def test_the_value_of_a_tag_is_enough(client: Client, taskq: Any) -> None:
    handle = client.submit("q", name="charge", tags=["order_id:4711"])
    client.submit_many([{"queue": "q", "name": "other"}] * 60)
    assert "taskq search --tag order_id:4711" in taskq("tasks", "--tag", "4711").stderr
    assert [task.id for task in client.search(text=4711)] == [handle.id]


def test_status_shows_every_option_of_a_task(broker: Broker, taskq: Any) -> None:
    handle = broker.client().submit(
        "q", unique="k", debounce=90, lane="acme", tags=["x", "y"], keep_args=True
    )
    lines = [" ".join(line.split()) for line in taskq("status", str(handle.id)).stdout.splitlines()]
    first = lines.index("lane acme")
    assert lines[first + 1 : first + 5] == [
        "unique key k",
        "debounce 1 min 30 s",
        "tags x, y",
        "keep args yes",
    ]


@pytest.mark.parametrize("command", ["status", "result", "cancel"])
def test_the_id_of_a_celery_task_leads_to_its_message(
    command: str, client: Client, taskq: Any
) -> None:
    celery_id = str(uuid.uuid4())
    handle = client.submit("celery", headers={"celery-id": celery_id})
    assert taskq(command, celery_id).stderr.endswith(f"taskq search {celery_id}\n")
    assert str(handle.id) in taskq("search", celery_id).stdout


def test_times(broker: Broker, client: Client, taskq: Any) -> None:
    client.submit("q")
    broker.advance(60)
    between = broker.now.isoformat()
    client.submit_many([{"queue": "q"}] * 2)
    assert taskq("tasks", "--count", "--since", between).stdout == "2\n"
    assert taskq("tasks", "--count", "--until", between).stdout == "1\n"
    assert taskq("tasks", "--count", "--since", "1h").stdout == "3\n"


@pytest.mark.parametrize("error", ["KeyError: 'no order 7'", "KeyboardInterrupt", "-1 went wrong"])
def test_a_failure_group_leads_to_its_tasks(error: str, client: Client, taskq: Any) -> None:
    wanted, other = kill(client, error), kill(client, "OSError: other")
    groups = taskq("dead", "list", "--group").stdout.split("\n\n")
    command = next(group for group in groups if wanted in group).splitlines()[-1]
    shown = taskq(*shlex.split(command)[1:]).stdout
    assert (wanted in shown, other in shown) == (True, False)


@pytest.mark.parametrize(
    ("command", "question", "count"),
    [
        ("cancel --tag a", "Cancel 2 tasks (1 scheduled, 1 ready)?", 2),
        ("redrive --all", "Redrive 1 dead task?", 1),
        ("run-now --queue q", "Run 1 scheduled task now?", 1),
        ("delete --state dead", "Delete 1 dead task?", 1),
        ("delete --tag a", "Delete 3 tasks (1 scheduled, 1 ready, 1 dead)?", 3),
        ("queues purge q", "Cancel 2 tasks (1 scheduled, 1 ready) of q?", 2),
    ],
)
def test_an_action_touches_what_its_question_named(
    command: str, question: str, count: int, broker: Broker, taskq: Any, person: Any
) -> None:
    client, later = broker.client(), []

    def three() -> list[Any]:
        broker.advance(1)
        waiting = [client.submit("q", tags=["a"], delay=delay).id for delay in (60, None)]
        return client.statuses([*waiting, kill(client, tags=["a"])])

    before = three()
    person.answer = False
    assert taskq(*command.split()).exit_code == 1
    person.answer, person.meanwhile = True, lambda: later.extend(three())
    outcome = taskq(*command.split())
    assert (outcome.exit_code, person.questions) == (0, [question] * 2), outcome.output
    assert ("cannot undo their steps" in outcome.stderr) == ("purge" in command)

    def changed(tasks: list[Any]) -> int:
        now = client.statuses([task.id for task in tasks])
        return sum(
            new is None or new.state != old.state for old, new in zip(tasks, now, strict=True)
        )

    assert (changed(before), changed(later)) == (count, 0)
    assert f"{count} task" in outcome.stdout


def test_a_cancel_follows_a_task_that_starts(broker: Broker, taskq: Any, person: Any) -> None:
    client = broker.client()
    _, second, _ = (client.submit("q") for _ in range(3))
    client.worker().claim(["q"])
    person.meanwhile = lambda: (broker.advance(1), client.worker().claim(["q"]))
    outcome = taskq("cancel", "--queue", "q")
    assert outcome.stdout == "1 task cancelled; 2 tasks asked to stop.\n"
    assert second.status().cancel_requested


@pytest.mark.parametrize("command", ["delete", "dead delete"])
def test_tasks_that_change_during_the_question_stay(
    command: str, broker: Broker, client: Client, taskq: Any, person: Any
) -> None:
    same, dead_again, redriven = (kill(client) for _ in range(3))

    def colleague() -> None:
        broker.advance(1)
        client.redrive([dead_again])
        worker = client.worker()
        worker.fail(*worker.claim(["deadly"]), "again")
        client.redrive([redriven])

    person.meanwhile = colleague
    outcome = taskq(*command.split(), same, dead_again, redriven)
    assert (outcome.exit_code, outcome.stdout) == (1, "1 task deleted.\n")
    assert person.questions == ["Delete 3 dead tasks?"]
    assert {str(task.id) for task in client.search()} == {dead_again, redriven}


@pytest.mark.parametrize(
    "command", ["run-now --all --yes", "queues purge q --yes", "queues purge q"]
)
def test_a_number_is_a_lower_bound_after_a_lost_answer(
    command: str, client: Client, taskq: Any, person: Any, monkeypatch: Any
) -> None:
    submit_many(client)
    call, lost = Core.call, []

    async def lose_one(own: Core, request: Any, *rest: Any) -> Any:
        if lost or not isinstance(request, ActOnTasks | PurgeQueue):
            return await call(own, request, *rest)
        lost.append(await call(own, request, *rest))
        return (await call(own, request, *rest))._replace(repeated=True)

    monkeypatch.setattr(Core, "call", lose_one)
    outcome = taskq(*command.split())
    assert (outcome.exit_code, client.count(state="scheduled").count) == (0, 0)
    assert ("at least" in outcome.stdout.lower(), "Left alone" in outcome.stderr) == (True, False)


def test_a_redrive_of_cancelled_tasks_warns(client: Client, taskq: Any, person: Any) -> None:
    client.submit("q").cancel()
    taskq("redrive", "--state", "cancelled")
    assert "only those with keep_args" in person.questions[0]


def test_ids(client: Client, taskq: Any) -> None:
    dead, ready = kill(client), str(client.submit("q").id)
    outcome = taskq("redrive", dead[:-2], ready, "--json")
    document = check("redrive", json.loads(outcome.stdout))
    assert (outcome.exit_code, document["done"], [*document["errors"]]) == (1, 1, [ready])
    assert "Pass --yes" in taskq("delete", ready).stderr
    assert taskq("delete", ready, "--yes").stdout == "1 task deleted.\n"


@pytest.mark.parametrize(
    "command",
    [
        "cancel",
        "delete 01a1 --all",
        "delete --queue q --tag ''",
        "delete --queue q --text ''",
        "cancel --tag a --tag b",
        "cancel --all --force",
        "run-now --state ready",
        "cancel --since yesterday",
        "cancel --since 20270131",
    ],
)
def test_an_unclear_selection_changes_nothing(command: str, client: Client, taskq: Any) -> None:
    handle = client.submit("q", tags=["b"])
    assert taskq(*shlex.split(command), "--yes").exit_code == 2
    assert handle.status().state.name == "READY"


def test_ctrl_c_says_how_far_it_got(client: Client, taskq: Any, monkeypatch: Any) -> None:
    submit_many(client)
    reach = progress.Work.update
    monkeypatch.setattr(
        progress.Work, "update", lambda *given: (signal.raise_signal(signal.SIGINT), reach(*given))
    )
    outcome = taskq("run-now", "--all", "--yes")
    assert (outcome.exit_code, client.count(state="ready").count) == (130, ACT_COUNT_MAX)
    assert f"Interrupted: {ACT_COUNT_MAX} of {MANY} tasks made ready." in outcome.stderr
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler


def test_an_error_says_how_far_it_got(capsys: Any) -> None:
    def fail() -> None:
        with progress.working("deleted", 9) as work:
            work.update(4)
            raise ConnectionFailed("gone")

    with pytest.raises(ConnectionFailed):
        fail()
    assert capsys.readouterr().err == "Stopped: at least 4 of 9 tasks deleted.\n"


def test_workers_and_names(client: Client, taskq: Any) -> None:
    kill(client)
    workers = [client.worker(name=name) for name in ("one", "twin", "twin")]
    for worker in workers:
        worker.register()
    assert "matches 2 workers" in taskq("workers", "stop", "one", "twin").stderr
    assert not any(one.stopping for one in client.workers())
    outcome = taskq("workers", "stop", "one", workers[1].worker_id.hex()[:-1], "--json")
    check("workers stop", json.loads(outcome.stdout))
    assert taskq("workers").stdout.count("(stopping)") == 2
    (name,) = check("names", json.loads(taskq("names", "--json").stdout))["names"]
    assert (name["name"], name["dead"], name["failed_runs"], name["p50"]) == ("charge", 1, 1, None)
    assert "charge" in taskq("names").stdout


def test_python_reports_progress_in_the_callers_thread(client: Client) -> None:
    submit_many(client)
    seen = []
    result = client.actions.run_now(
        queue="q",
        progress=lambda so_far: seen.append((so_far.done, client.stats().states["ready"])),
    )
    assert (result.done, seen[0], seen[-1]) == (MANY, (ACT_COUNT_MAX,) * 2, (MANY, MANY))
    assert len(list(client.search(limit=7))) == 7
    assert client.actions.delete([]).done == 0
    for unclear in ({}, {"tag": None}, {"text": ""}, {"task_ids": [], "queue": "q"}):
        with pytest.raises(ValueError, match=r"pass either|must not be empty"):
            client.actions.delete(**unclear)
    with pytest.raises(TypeError, match="tags: unknown condition"):
        client.actions.delete(queue="q", tags="a")


def test_a_redrive_in_python_has_an_answer_for_each_id_in_order(client: Client) -> None:
    dead = kill(client)
    displaced = kill(client, unique="account")
    holder = client.submit("deadly", unique="account")
    cancelled = client.submit("q", keep_args=True)
    cancelled.cancel()
    unknown_ids = [uuid.uuid4() for _ in range(ACT_COUNT_MAX)]

    *unknown, done, held, ready, ended = client.redrive(
        [*unknown_ids, dead, displaced, holder.id, cancelled.id]
    )

    assert [type(error) for error in unknown] == [library.NotFound] * ACT_COUNT_MAX
    assert done is None
    assert held.code == "ALREADY_EXISTS"
    assert ready.code == "WRONG_STATE"
    assert ended.code == "WRONG_STATE"
    assert cancelled.status().state.name == "CANCELLED"


def test_asyncio(broker: Broker, client: Client) -> None:
    submit_many(client)

    async def main() -> None:
        async with broker.async_client() as own:
            ids = [task.id async for task in own.search(queue="q")]
            assert len(set(ids)) == (await own.count(queue="q")).count == MANY
            assert (await own.actions.cancel(ids[1:])).done == MANY - 1
            assert (await own.actions.cancel(ids)).skipped == {"wrong_state": MANY - 1}
            assert await own.purge_queue("q") == 0

    asyncio.run(main())


def test_an_older_node_is_told_to_upgrade(client: Client, monkeypatch: Any) -> None:
    unknown = Refusal(ErrorCode.UNKNOWN_MESSAGE.value, unknown_type_text(0x7F))

    async def refuse(_: Core, command: Any, *__: Any) -> None:
        raise as_exception(doubted(unknown, unknown=False, command=command))

    monkeypatch.setattr(Core, "call", refuse)
    with pytest.raises(InvalidRequest, match="taskq cluster upgrade"):
        client.count()
    refusal = InvalidRequest("INVALID_REQUEST", "unknown term: run `taskq cluster upgrade`")
    assert str(with_upgrade_hint(refusal)).count("taskq cluster upgrade") == 1
