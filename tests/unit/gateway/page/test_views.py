"""What the views say of the tasks: all of them, or that it is a part."""

from collections.abc import AsyncIterator
from dataclasses import replace
from uuid import uuid4

import pytest

from cluster.gateway.page import failures, views
from cluster.gateway.page.deliveries import DELIVERY_NAME
from cluster.gateway.page.rows import CLOSE, OPEN, why_text
from cluster.gateway.page.survey import survey
from taskq import AsyncClient
from taskq.commands import ReportDeploy
from taskq.limits import EXPLAIN_COUNT_MAX, FAILURE_SCAN_MAX, WEBHOOK_QUEUE
from taskq.machine.live import returned
from taskq.machine.reads import unknown
from taskq.messages.catalogue import Function, PublishFunctions
from taskq.results import Cause, MemberView, WaitCode
from taskq.testing import Broker
from tests.unit.gateway.page.rig import asker_of, fail, view


@pytest.fixture
async def client() -> AsyncIterator[AsyncClient]:
    with Broker() as broker:
        async with broker.async_client() as client:
            yield client


async def test_the_failures_of_a_queue_are_found_behind_those_of_others(
    client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failures, "SEEN_MAX", FAILURE_SCAN_MAX)
    await fail(client, 3, "ValueError: card 7 refused", queue="payments")
    await fail(
        client, 1, "Traceback\nValueError: card 8 refused\n", queue="payments", max_retries=1
    )
    await fail(client, FAILURE_SCAN_MAX + 1, "ConnectionError: no server")
    of_all = await view(client, "failures")
    assert not of_all["failures"]["complete"]
    assert of_all["queues"][1] == {"name": "payments", "dead": 3, "retrying": 1}
    found = (await view(client, "failures", queue="payments"))["failures"]
    assert found["complete"]
    assert [(one["message"], one["dead"], one["retrying"]) for one in found["groups"]] == [
        ("card # refused", 3, 1)
    ]
    assert not (await view(client, "failures", queue="mail"))["failures"]["complete"]
    assert len((await view(client, "queue", queue="payments", state="dead"))["tasks"]) == 3


async def test_the_failures_of_workers_say_if_they_are_a_sample(
    client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    await fail(client, 3, "ValueError")
    whole = await view(client, "workers")
    assert (whole["workers"][0]["failed"], whole["complete"]) == (3, True)
    monkeypatch.setattr(views, "BLAMED_COUNT", 2)
    part = await view(client, "workers")
    assert (part["workers"][0]["failed"], part["complete"]) == (2, False)


async def test_the_head_says_if_it_has_not_examined_every_queue(client: AsyncClient) -> None:
    await client.submit_many([{"queue": f"q{number}"} for number in range(EXPLAIN_COUNT_MAX)])
    assert (await view(client, "head"))["head"]["needs_complete"]
    await client.submit("another")
    assert not (await view(client, "head"))["head"]["needs_complete"]


async def test_a_search_in_some_lanes_says_how_many_it_has_seen(
    client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(views, "LIST_LIMIT_MAX", 1)
    await client.submit_many([{"queue": "mail", "lane": f"lane-{number}"} for number in range(7)])
    lanes = (await view(client, "limits", find="lane-6"))["lanes"]
    assert lanes == {"rows": [], "count": 0, "seen": views.SEARCHED_PAGES_MAX, "complete": False}


async def test_a_bare_value_finds_its_tags(client: AsyncClient) -> None:
    old = await client.submit("shop", name="charge", tags=["order_id:4711"])
    bare = await client.submit("shop", name="send", tags=["4711"])
    await client.submit("shop", name="send", tags=["47110", "user:47"])
    await client.submit_many([{"queue": "shop", "name": "other"}] * 60)
    for text, wanted in {
        "4711": {"4711": [str(bare.id)], "order_id:4711": [str(old.id)]},
        " order_id:4711 ": {"order_id:4711": [str(old.id)]},
        "x" * 400: {},
    }.items():
        tagged = (await view(client, "search", q=text))["tagged"]
        assert {one["tag"]: [row["id"] for row in one["tasks"]] for one in tagged} == wanted


async def test_an_id_or_its_beginning_finds_the_task(client: AsyncClient) -> None:
    (task,) = await fail(client, 1, "ValueError: no", tags=["a,b"], payload=b"hello")
    assert (await view(client, "search", q=str(task.id).upper()))["task"] == str(task.id)
    assert (await view(client, "search", q=str(uuid4())))["task"] is None
    found = await view(client, "search", q=str(task.id)[:13])
    (row,) = found["ids"]["tasks"]
    assert (row["tags"], row["arguments"], row["error"]) == (["a,b"], "hello", "ValueError: no")
    assert found["task"] is None


async def test_names_with_failures_come_first(client: AsyncClient) -> None:
    await fail(client, 1, "ValueError", name="send")
    await client.submit_many([{"queue": "shop", "name": "charge"}] * 2)
    for asked, wanted in [
        ({}, ["send", "charge"]),
        ({"by": "ready"}, ["charge", "send"]),
        ({"queue": "shop"}, ["charge"]),
        ({"find": "SEN", "page": "9"}, ["send"]),
    ]:
        assert [one["name"] for one in (await view(client, "names", **asked))["names"]] == wanted


def test_the_parts_that_users_wrote_are_marked() -> None:
    cause = Cause(WaitCode.BLOCKED, held_by="send", note=f"שלום{CLOSE}")
    assert why_text(cause, 0) == f"Tasks of send are blocked ({OPEN}שלום\\ufdd1{CLOSE})."


@pytest.mark.parametrize("second", ["follower", "unreachable"])
async def test_a_node_that_is_cut_off_does_not_deny_a_leader(
    client: AsyncClient, second: str
) -> None:
    found = await survey(asker_of(client))
    roles = {"n1": "follower", "n2": second, "n3": "unreachable"}
    rows = [MemberView(one, "", role, 5, 5, 0, 0, None, None, "") for one, role in roles.items()]
    status = found.status._replace(node_id="n1", leader="", members=rows)
    assert replace(found, status=status).head()["leader_unknown"] is (second == "unreachable")


async def return_as_unknown(client: AsyncClient, queue: str, names: list[str]) -> None:
    await client.submit_many([{"queue": queue, "name": name} for name in names])
    worker = client.worker()
    while claimed := await worker.claim([queue], max_tasks=len(names)):
        for task in claimed:
            await worker.release(task, delay=30, unknown_task=True)


async def test_tasks_that_no_worker_knows_need_attention_even_in_a_busy_queue(
    client: AsyncClient,
) -> None:
    await return_as_unknown(client, "shop", ["gift", "wrap", "wrap"])
    await client.submit_many([{"queue": "shop", "name": "sell"}] * 2)
    await client.worker().claim(["shop"], max_tasks=1)
    await client.submit("shop", name="remind", delay=10)
    await client.submit("mail", name="remind", delay=10)

    shown = await view(client, "overview")
    shop, mail = shown["queues"]
    assert shown["head"]["unknown"] == 3
    assert shown["head"]["unknown_complete"]
    assert shown["head"]["needs"] == [{"queue": "shop", "level": "warn", "code": "unknown_name"}]
    assert shop["unknown"] == 3
    assert shop["unknown_names"] == ["wrap", "gift"]
    assert shop["level"] == "warn"
    assert mail["unknown"] == 0
    assert mail["level"] == "good"


@pytest.mark.pure
async def test_the_count_of_unknown_tasks_says_if_it_is_a_lower_bound(
    client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(unknown, "UNKNOWN_SEEN_MAX", 2)
    monkeypatch.setattr(returned, "UNKNOWN_SEEN_MAX", 2)
    await return_as_unknown(client, "shop", ["gift"] * 5)
    head = (await view(client, "head"))["head"]
    assert head["unknown"] == 4  # the two that were returned last, and the two that are due first
    assert not head["unknown_complete"]


async def test_a_failed_deploy_is_shown_until_its_worker_retires(client: AsyncClient) -> None:
    worker = client.worker()
    await worker.claim(["shop"])

    await client.call(ReportDeploy(worker.worker_id, deploy_error="ImportError: cart"))
    failed = await view(client, "overview")
    assert failed["head"]["failed_deploys"] == 1
    assert failed["not_replaced"][0]["deploy_error"] == "ImportError: cart"

    await client.call(ReportDeploy(worker.worker_id, retired=True))
    replaced = await view(client, "workers")
    assert replaced["head"]["failed_deploys"] == 0
    assert replaced["workers"][0]["retired"]


async def test_unknown_tasks_are_counted_while_delayed_ready_or_claimed_again() -> None:
    with Broker() as broker:
        async with broker.async_client() as client:

            async def counts() -> tuple[int, int]:
                (queue,) = (await view(client, "queues"))["queues"]
                return queue["unknown"], queue["unknown_scheduled"]

            await return_as_unknown(client, "shop", ["gift"] * 5)
            assert await counts() == (5, 5)
            broker.advance(31)
            assert await counts() == (5, 0)
            worker = client.worker()
            first, _ = await worker.claim(["shop"], max_tasks=2)
            assert await counts() == (5, 0)
            await worker.complete(first)
            assert await counts() == (4, 0)
            broker.advance(10)  # The other claimed task is evidently running.
            assert await counts() == (3, 0)


async def test_one_slow_run_does_not_raise_the_median_of_a_name() -> None:
    with Broker() as broker:
        async with broker.async_client() as client:
            worker = client.worker()
            for secs in [1.05] * 19 + [8]:
                await client.submit("shop", name="report")
                (task,) = await worker.claim(["shop"])
                broker.advance(secs)
                await worker.complete(task)
            (row,) = (await view(client, "names"))["names"]
            (status,) = (await client.task_names()).names
    assert row["p50_range"] == pytest.approx((1_050, 1_050), rel=0.05)
    assert status.p50_range == pytest.approx((1.05, 1.05), rel=0.05)
    assert status.p50 == pytest.approx(1.05, rel=0.05)


async def test_webhook_deliveries_are_not_counted_as_tasks(client: AsyncClient) -> None:
    await fail(client, 2, "ValueError", notify="https://shop.example.org/ended")
    shown = await view(client, "names")
    assert [row["name"] for row in shown["names"]] == ["send"]
    assert shown["head"]["states"]["ready"] == 0
    assert shown["head"]["totals"]["submitted"] == 2
    (deliveries,) = (await view(client, "names", queue=WEBHOOK_QUEUE))["names"]
    assert deliveries["name"] == DELIVERY_NAME
    assert deliveries["ready"] == 2


async def test_an_empty_queue_lacks_a_worker_only_if_it_has_published_functions(
    client: AsyncClient,
) -> None:
    for name in ("shop", "unused"):
        await client.create_queue(name)
    await client.call(PublishFunctions("shop", bytes(32), [Function("shop", "sell")]))
    await client.worker().claim(["mail"])
    shown = await view(client, "queues")
    assert shown["head"]["unserved"] == 1
    assert shown["queues"][0]["why"] == "No worker serves it"

    await client.worker().claim(["shop"])
    assert (await view(client, "head"))["head"]["unserved"] == 0


async def test_queues_without_a_worker_are_counted_together_with_and_without_tasks(
    client: AsyncClient,
) -> None:
    for name in ("shop", "bank"):
        await client.create_queue(name)
        await client.call(PublishFunctions(name, bytes(32), [Function(name, "sell")]))
    await client.worker().claim(["mail"])
    for name in ("bank", "unpublished"):
        await client.submit(name)

    assert (await view(client, "head"))["head"]["unserved"] == 3


@pytest.mark.parametrize(
    ("error_type", "was_stopped"), [("taskq.RunStopped", True), ("TimeoutError", False)]
)
async def test_only_a_run_that_was_stopped_has_a_stack_instead_of_a_traceback(
    client: AsyncClient, error_type: str, was_stopped: bool
) -> None:
    line = f"{error_type}: the time limit of 2 s was exceeded"
    frames = 'Traceback (most recent call last):\n  File "/srv/shop.py", line 7, in report'
    (task,) = await fail(client, 1, f"{line}\n\n{frames}\n{line} (shop.py, line 7, in report)")
    (attempt,) = (await view(client, "task", id=str(task.id)))["task"]["attempts"]
    assert attempt["was_stopped"] is was_stopped
