"""What the views say of the tasks: all of them, or that it is a part."""

from collections.abc import AsyncIterator
from dataclasses import replace
from uuid import uuid4

import pytest

from cluster.gateway.page import failures, views
from cluster.gateway.page.rows import CLOSE, OPEN, why_text
from cluster.gateway.page.survey import survey
from taskq import AsyncClient
from taskq.commands import ReportDeploy
from taskq.limits import EXPLAIN_COUNT_MAX, FAILURE_SCAN_MAX
from taskq.machine.reads import causes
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
    monkeypatch.setattr(causes, "UNKNOWN_SEEN_MAX", 2)
    await return_as_unknown(client, "shop", ["gift"] * 3)
    head = (await view(client, "head"))["head"]
    assert head["unknown"] == 2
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
