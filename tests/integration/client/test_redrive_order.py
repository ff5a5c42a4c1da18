"""A bulk redrive returns tasks oldest first, and takes the newest of a replacing key."""

from collections.abc import Callable, Iterator
from typing import Any
from uuid import UUID, uuid4

import pytest
from click.testing import CliRunner

from taskq.cli.main import cli
from taskq.client import AsyncClient, Client
from taskq.errors import ErrorCode, Refusal, as_exception
from taskq.messages.actions import ACT_COUNT_MAX, ActOnTasks
from taskq.messages.search import ListArguments
from taskq.results import TaskState
from taskq.testing import Broker

MANY = 3 * ACT_COUNT_MAX
REPLACING = {"unique": "account", "on_conflict": "replace"}
DEBOUNCED = {"unique": "account", "debounce": 0.5}

type Redrive = Callable[[Broker, Client, list[UUID]], object]


def command(*words: str) -> Redrive:
    return lambda broker, *_: CliRunner().invoke(
        cli, words, env={"TASKQ_URL": broker.url}, catch_exceptions=False
    )


INTERFACES: dict[str, Redrive] = {
    "filter": lambda _, client, _ids: client.actions.redrive(state="dead"),
    "any state": lambda _, client, _ids: client.actions.redrive(all_tasks=True),
    "ids": lambda _, client, ids: client.actions.redrive(ids[::-1]),
    "short form": lambda _, client, ids: client.redrive(ids),
    "taskq redrive": command("redrive", "--state", "dead", "--yes"),
    "taskq dead redrive": command("dead", "redrive", "--all"),
}


@pytest.fixture
def broker() -> Iterator[Broker]:
    with Broker() as broker:
        yield broker


@pytest.fixture
def client(broker: Broker) -> Client:
    return broker.client()


def dead(broker: Broker, client: Client, count: int = 1, **options: Any) -> list[UUID]:
    """Makes dead letters that are newer than all before them."""
    task = {"queue": "mails", "max_retries": 0, **options}
    handles = client.submit_many([task] * count)
    broker.advance(1)
    worker = client.worker()
    while claimed := worker.claim([task["queue"]]):
        worker.fail(*claimed, "OSError: no server")
    return [handle.id for handle in handles]


def run_all(client: Client) -> list[UUID]:
    """Completes the ready tasks, and returns their ids in the order in which they have started."""
    worker = client.worker()
    started = []
    while claimed := worker.claim(["mails"]):
        started.append(UUID(bytes=claimed[0].task_id))
        worker.complete(*claimed)
    return started


@pytest.mark.parametrize("interface", INTERFACES)
def test_each_interface_redrives_the_oldest_first_and_the_newest_of_a_key(
    interface: str, broker: Broker, client: Client
) -> None:
    outdated = dead(broker, client, **REPLACING)
    plain = dead(broker, client, MANY)
    newest = dead(broker, client, **REPLACING)

    INTERFACES[interface](broker, client, outdated + plain + newest)

    assert run_all(client) == plain + newest


def test_an_ordered_lane_stays_in_order_while_a_worker_runs(broker: Broker, client: Client) -> None:
    task_ids = dead(broker, client, MANY, lane="a", lane_concurrency=1, until_end=True)
    started: list[UUID] = []

    client.actions.redrive(state="dead", progress=lambda _: started.extend(run_all(client)))

    assert started == task_ids


@pytest.mark.parametrize("options", [REPLACING, DEBOUNCED], ids=["replace", "debounce"])
def test_an_outdated_task_stays_dead_even_if_the_newest_has_freed_the_key(
    options: dict[str, Any], broker: Broker, client: Client
) -> None:
    (outdated,) = dead(broker, client, **options)
    dead(broker, client, MANY)
    dead(broker, client, **options)

    result = client.actions.redrive(state="dead", progress=lambda _: run_all(client))

    assert client.status(outdated).state is TaskState.DEAD
    assert result.done == MANY + 1
    assert result.skipped == {"key_held": 1}
    assert result.seen == MANY + 2
    assert list(result.errors) == [outdated]


def test_the_short_form_answers_in_the_order_of_its_ids(broker: Broker, client: Client) -> None:
    (outdated,) = dead(broker, client, **REPLACING)
    (newest,) = dead(broker, client, **REPLACING)

    answers = client.redrive([outdated, uuid4(), newest])

    codes = [answer and answer.code for answer in answers]
    assert codes == [ErrorCode.ALREADY_EXISTS, ErrorCode.NOT_FOUND, None]


def test_one_key_in_two_queues_is_redriven_in_both(broker: Broker, client: Client) -> None:
    dead(broker, client, **REPLACING)
    dead(broker, client, queue="other", **REPLACING)

    assert client.actions.redrive(state="dead").done == 2


def test_a_newer_task_that_cannot_run_does_not_take_the_key(broker: Broker, client: Client) -> None:
    task_ids = dead(broker, client, **REPLACING)
    client.submit("mails", **REPLACING).cancel()

    result = client.actions.redrive(queue="mails")

    assert result.skipped == {"no_arguments": 1}
    assert run_all(client) == task_ids


def test_hidden_keys_are_told_apart(broker: Broker, client: Client) -> None:
    hidden = {"on_conflict": "replace", "headers": {"taskq-hide-args": "1"}}
    dead(broker, client, unique="a", **hidden)
    other = dead(broker, client, unique="b", **hidden)
    newest = dead(broker, client, unique="a", **hidden)

    client.actions.redrive(state="dead")

    assert run_all(client) == other + newest


@pytest.mark.parametrize("by_id", [False, True], ids=["filter", "ids"])
def test_the_leader_orders_a_single_request(by_id: bool, broker: Broker, client: Client) -> None:
    outdated = dead(broker, client, **REPLACING)
    plain = dead(broker, client, 3)
    newest = dead(broker, client, **REPLACING)
    raw_ids = [task_id.bytes for task_id in outdated + plain[::-1] + newest]

    client.call(ActOnTasks("redrive", raw_ids if by_id else [], all_tasks=not by_id))

    assert run_all(client) == plain + newest


def test_keys_are_compared_below_feature_level_7(
    broker: Broker, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    dead(broker, client, **REPLACING)
    plain = dead(broker, client, MANY)
    newest = dead(broker, client, **REPLACING)
    call = AsyncClient.call

    async def call_at_level_6(self: AsyncClient, request: Any, *args: Any, **kwargs: Any) -> Any:
        if isinstance(request, ListArguments):
            raise as_exception(Refusal(ErrorCode.UNKNOWN_MESSAGE.value, "needs level 7"))
        return await call(self, request, *args, **kwargs)

    monkeypatch.setattr(AsyncClient, "call", call_at_level_6)

    client.actions.redrive(state="dead")

    assert run_all(client) == plain + newest
