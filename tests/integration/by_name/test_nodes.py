"""Submits by name on a real node with API keys: REST, gRPC, and the workers' own submits."""

import json
from typing import Any, NamedTuple
from uuid import UUID

import grpc
import httpx
import pytest

import taskq
from cluster.gateway.upstream.by_name import DECODED_SIZE_MAX
from taskq.limits import HIDE_ARGS_HEADER, MARK_HEADER
from tests.integration.gateway.grpc_node import GRPC, generate
from tests.integration.gateway.page.orders import working
from tests.integration.gateway.rest_node import rest_node
from tests.integration.gateway.test_callers import auth, bearer
from tests.waiting import until

pytestmark = pytest.mark.slow

KEYS = {"producer": ("producer", "*"), "worker": ("worker", "*"), "other": ("producer", "theirs")}
KEYS |= {"admin": ("admin", "*")}
TASKS = "/v1/queues/billing/tasks"
METADATA = [("authorization", "Bearer producer")]


class Site(NamedTuple):
    rest: httpx.Client
    client: taskq.Client
    broker_address: str
    grpc_address: str

    def app(self, key: str, **options: Any) -> taskq.App:
        return taskq.App(f"taskq://{key}@{self.broker_address}", **options)

    def assert_has_options(self, task_id: str | UUID) -> None:
        status = self.client.status(task_id)
        assert status.max_retries == 0
        assert HIDE_ARGS_HEADER in status.headers
        assert MARK_HEADER not in status.headers


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """Provides a node on which `charge` and `compute` are published, but no worker runs them."""
    with rest_node(tmp_path_factory.mktemp("by_name"), {**auth(KEYS), **GRPC}) as (node, rest):
        rest.headers.update(bearer("producer"))
        addresses = node.addresses()
        with taskq.App(f"taskq://admin@{addresses['broker']}", queue="billing") as app:
            options = {"max_retries": 0, "unique": ["order"], "hide_args": True}
            app.task(name="charge", **options)(lambda order, note="": None)
            app.task(name="compute", unique=lambda order: order)(lambda order: None)
            app.sync_schedules(force=True)
            yield Site(rest, app.client, addresses["broker"], addresses["grpc"])


@pytest.fixture(scope="module")
def rpc(site, tmp_path_factory):
    """Provides the generated messages and a stub."""
    messages, stubs = generate(tmp_path_factory.mktemp("grpc") / "generated")
    (stub_class,) = [value for name, value in vars(stubs).items() if name.endswith("Stub")]
    with grpc.insecure_channel(site.grpc_address) as channel:
        yield messages, stub_class(channel)


def test_a_rest_submit_has_the_options_and_reports_a_join(site):
    first = site.rest.post(TASKS, json={"name": "charge", "args": [1]})
    second = site.rest.post(TASKS, json={"name": "charge", "kwargs": {"order": 1}})

    site.assert_has_options(first.json()["task_id"])
    assert second.status_code == 200
    assert second.json() == {"task_id": first.json()["task_id"], "joined": True}


def test_a_rest_batch_has_the_options(site):
    tasks = [{"name": "charge", "args": [2]}, {"name": "charge", "args": [2]}]

    first, second = site.rest.post(TASKS, json={"tasks": tasks}).json()["answers"]

    site.assert_has_options(first["task_id"])
    assert second["task_id"] == first["task_id"]


def test_a_rest_submit_can_choose_the_defaults(site):
    body = {"name": "charge", "args": [3], "max_retries": 3, "unique": ""}

    first = site.rest.post(TASKS, json=body).json()["task_id"]

    assert site.client.status(first).max_retries == 3
    assert site.rest.post(TASKS, json=body).json()["task_id"] != first


def test_a_rest_submit_that_sets_an_option_of_a_plain_function_is_not_marked(site):
    with site.app("admin", queue="plain", name="plain") as app:
        app.task(name="ping")(lambda: None)
        app.sync_schedules(force=True)

    response = site.rest.post("/v1/queues/plain/tasks", json={"name": "ping", "priority": 9})

    assert site.client.status(response.json()["task_id"]).headers == {}


def test_a_rest_batch_is_refused_if_a_key_cannot_be_computed(site):
    tasks = [{"name": "charge", "args": [4]}, {"name": "compute", "args": [4]}]

    response = site.rest.post(TASKS, json={"tasks": tasks})

    assert response.status_code == 400
    assert "tasks[1]" in response.json()["detail"]


def test_the_gateway_computes_no_key_from_a_large_payload_and_keeps_the_payload(site):
    body = {"name": "charge", "args": [5, "x" * DECODED_SIZE_MAX]}

    assert site.rest.post(TASKS, json=body).status_code == 400
    task_id = site.rest.post(TASKS, json=body | {"unique": "large"}).json()["task_id"]

    assert site.client.status(task_id).size > DECODED_SIZE_MAX


def test_an_idempotency_key_is_recognized_after_the_function_was_published(site):
    request = {"json": {"name": "late", "priority": 9}, "headers": {"Idempotency-Key": "late"}}
    first = site.rest.post("/v1/queues/late/tasks", **request)
    with site.app("admin", queue="late", name="late") as app:
        app.task(name="late", max_retries=1)(lambda: None)
        app.sync_schedules(force=True)

    def has_options():
        task_id = site.rest.post("/v1/queues/late/tasks", json={"name": "late"}).json()["task_id"]
        return site.client.status(task_id).max_retries == 1

    until(has_options)

    assert site.rest.post("/v1/queues/late/tasks", **request).json() == first.json()


def test_a_key_of_another_queue_learns_nothing_from_the_cache(site):
    body = {"name": "compute", "args": [6]}
    assert site.rest.post(TASKS, json=body).status_code == 400

    assert site.rest.post(TASKS, json=body, headers=bearer("other")).status_code == 403


def test_a_rest_schedule_has_the_options(site):
    body = {"queue": "billing", "task": "charge", "args": [7], "every": 3600}
    site.rest.put("/v1/schedules/rest", json=body).raise_for_status()

    site.assert_has_options(site.client.schedules["rest"].trigger().id)


def test_a_rest_schedule_without_space_for_its_mark_is_refused(site):
    headers = {f"own-{number}": "" for number in range(30)}
    body = {"queue": "billing", "task": "unpublished", "every": 3600, "headers": headers}

    response = site.rest.put("/v1/schedules/full", json=body)

    assert response.status_code == 400
    assert MARK_HEADER in response.json()["detail"]


def test_a_rest_signal_starts_its_workflow_with_the_options(site):
    start = {"queue": "billing", "name": "charge", "args": [8], "unique": "cart"}

    response = site.rest.post("/v1/signals/added", json={"start": start})

    site.assert_has_options(response.json()["task_id"])


def grpc_task(messages, order, **fields):
    payload = json.dumps({"args": [order]}).encode()
    return messages.SubmitTaskRequest(queue="billing", name="charge", payload=payload, **fields)


def test_a_grpc_submit_has_the_options(site, rpc):
    messages, stub = rpc

    first = stub.SubmitTask(grpc_task(messages, 9), metadata=METADATA)

    site.assert_has_options(first.task_id)
    assert stub.SubmitTask(grpc_task(messages, 9), metadata=METADATA) == first


def test_a_grpc_batch_has_the_options_that_its_tasks_do_not_set(site, rpc):
    messages, stub = rpc
    tasks = [grpc_task(messages, 10), grpc_task(messages, 11, max_retries=3)]

    first, second = stub.SubmitTasks(
        messages.SubmitTasksRequest(tasks=tasks), metadata=METADATA
    ).answers

    site.assert_has_options(first.reply.task_id)
    assert site.client.status(second.reply.task_id).max_retries == 3


def test_a_worker_key_gives_children_their_options(site):
    with site.app("worker", queue="shop", name="shop") as app:
        charge = app.by_name("charge").options(queue="billing")

        @app.workflow(name="checkout")
        def checkout():
            stored_before_a_step = charge.submit(12)
            taskq.step("note", taskq.current_task().attempt.__str__)
            stored_with_the_wait = charge.submit(13)
            taskq.sleep("pause", 0.01)
            return [str(stored_before_a_step.id), str(stored_with_the_wait.id)]

        with working(app):
            children = json.loads(site.client.submit("shop", name="checkout").result(timeout=50))

    site.assert_has_options(children[0])
    site.assert_has_options(children[1])


def test_a_declared_schedule_gets_the_options_of_a_function_that_is_published_later(site):
    def retries_of_a_run():
        return site.client.schedules["nightly"].trigger().status().max_retries

    with site.app("worker", queue="clock", name="clock") as app:
        app.task(name="own")(lambda: None)
        app.periodic(app.by_name("report").options(queue="reports").s(), every=3600, name="nightly")
        with working(app):
            until(lambda: "nightly" in site.client.schedules)
            assert retries_of_a_run() == 3

            with site.app("admin", queue="reports", name="reports") as reports:
                reports.task(name="report", max_retries=1)(lambda: None)
                reports.sync_schedules(force=True)

            until(lambda: retries_of_a_run() == 1)


def test_a_real_worker_guards_the_tasks_that_came_before_it(site):
    runs = []
    with site.app("worker", queue="early", name="early") as app:
        app.task(name="keyed", unique=True)(lambda: runs.append("keyed"))
        app.task(name="single", max_retries=0)(lambda: runs.append("single") or 1 / 0)
        handles = [site.client.submit("early", name=name) for name in ("keyed", "single")]

        with working(app):
            until(lambda: all(task.status().state is taskq.TaskState.DEAD for task in handles))

    assert runs == ["single"]
