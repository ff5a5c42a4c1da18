"""REST against a real node, as clients in any language use it."""

import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from pathlib import Path
from urllib.parse import urlencode

import httpx
import pytest

import taskq
from chaos.live.node import LiveNode
from cluster.gateway.rest.repeats import id_of_key
from taskq.client.submitting.marks import without_mark
from taskq.messages.flow import Enqueue, NewTask
from tests.integration.gateway.rest_node import rest_node
from tests.waiting import until


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[LiveNode, httpx.Client]]:
    with rest_node(tmp_path_factory.mktemp("rest")) as found:
        yield found


@pytest.fixture
def client(served: tuple[LiveNode, httpx.Client]) -> httpx.Client:
    return served[1]


@pytest.fixture
def broker(served: tuple[LiveNode, httpx.Client]) -> Iterator[taskq.Client]:
    with taskq.Client(served[0].url) as found:
        yield found


def test_a_task_is_submitted_claimed_and_ended(client: httpx.Client) -> None:
    task = {"name": "shop.greet", "args": ["Ann"], "kwargs": {"times": 2}}
    made = client.post("/v1/queues/shop/tasks", json=task)
    assert made.status_code == 201
    where = made.headers["Location"]
    assert client.get(where).json()["state"] == "ready"
    claimed = client.post("/v1/queues/shop/claims", json={"lease": 60, "wait": 5}).json()["tasks"]
    (run,) = claimed
    assert run["payload"] == {"args": ["Ann"], "kwargs": {"times": 2}}
    assert (
        client.post(f"/v1/claims/{run['claim']}/extend", json={"lease": 90}).json()["lease"] == 90
    )
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(client.get, where, params={"wait": 20})
        done = client.post(f"/v1/claims/{run['claim']}/complete", json={"result": ["Hello"]})
        assert done.json() == {"state": "completed", "unread_signals": 0}
        ended = waiting.result()
    assert ended.json()["result"] == ["Hello"]
    again = client.post(f"/v1/claims/{run['claim']}/fail", json={"error": "late"})
    assert again.status_code == 409
    assert again.json()["type"] == "STALE_TOKEN"
    assert again.headers["Content-Type"] == "application/problem+json"


def test_the_functions_of_an_app_take_what_rest_submits(
    client: httpx.Client, broker: taskq.Client
) -> None:
    made = client.post("/v1/queues/app/tasks", json={"args": [1], "kwargs": {"b": 2}}).json()
    worker = broker.worker(name="test")
    (task,) = worker.claim(["app"], wait=5)
    assert task.payload == b'{"args":[1],"kwargs":{"b":2}}'
    worker.complete(task, b'{"sum": 3}')
    assert client.get(f"/v1/tasks/{made['task_id']}").json()["result"] == {"sum": 3}
    shown = client.get(f"/v1/tasks/{made['task_id']}", params={"bytes": "base64"}).json()
    assert shown["result_base64"] == "eyJzdW0iOiAzfQ=="


def test_the_same_key_makes_one_task(client: httpx.Client) -> None:
    key = {"Idempotency-Key": "order 17"}
    first = client.post("/v1/queues/once/tasks", json={}, headers=key)
    second = client.post("/v1/queues/once/tasks", json={}, headers=key)
    assert (first.status_code, second.status_code) == (201, 200)
    assert first.json() == second.json()
    many = {"tasks": [{}, {"delay": 5}, {"delay": 0}]}
    for _ in range(2):
        answers = client.post("/v1/queues/once/tasks", json=many, headers=key).json()["answers"]
        assert [one["ok"] for one in answers] == [True] * 3
    (queue,) = [one for one in client.get("/v1/queues").json()["queues"] if one["name"] == "once"]
    assert (queue["ready_normal"], queue["scheduled"]) == (3, 1)


def test_lists_go_on_by_their_links(client: httpx.Client) -> None:
    client.post("/v1/queues/pages/tasks", json={"tasks": [{}] * 25})
    page = client.get("/v1/tasks", params={"queue": "pages", "limit": 10})
    ids = [task["task_id"] for task in page.json()["tasks"]]
    while "next" in page.links:
        page = client.get(page.links["next"]["url"])
        ids += [task["task_id"] for task in page.json()["tasks"]]
    assert len(ids) == len(set(ids)) == 25


def test_dead_letters(client: httpx.Client) -> None:
    client.post("/v1/queues/bad/tasks", json={"tasks": [{"max_retries": 0}] * 3})
    for _ in range(3):
        (run,) = client.post("/v1/queues/bad/claims", json={"wait": 5}).json()["tasks"]
        failed = client.post(f"/v1/claims/{run['claim']}/fail", json={"error": "no\r\nway"})
        assert failed.json() == {"state": "dead", "unread_signals": 0}
    dead = client.get("/v1/dead", params={"queue": "bad"}).json()["tasks"]
    ids = [task["task_id"] for task in dead]
    assert [task["attempts"][0]["error"] for task in dead] == ["no\r\nway"] * 3
    assert client.post(f"/v1/tasks/{ids[0]}/redrive").status_code == 204
    assert client.delete(f"/v1/tasks/{ids[1]}").status_code == 204
    answers = client.post("/v1/dead/redrive", json={"task_ids": ids[1:]}).json()["answers"]
    assert [one["ok"] for one in answers] == [False, True]
    assert answers[0]["error"]["type"] == "NOT_FOUND"


def test_a_claim_of_a_client_that_hangs_up_leaves_the_task(
    client: httpx.Client, broker: taskq.Client
) -> None:
    with pytest.raises(httpx.ReadTimeout):
        client.post("/v1/queues/left/claims", json={"wait": 60, "lease": 3600}, timeout=1)
    handle = broker.submit("left")
    until(lambda: broker.status(handle.id).state.name == "READY", "it is there for others")
    time.sleep(0.3)
    assert broker.status(handle.id).state.name == "READY"
    (run,) = client.post("/v1/queues/left/claims", json={"wait": 5}).json()["tasks"]
    assert run["task_id"] == str(handle.id)


def test_http_as_it_is_meant(client: httpx.Client) -> None:
    assert client.get("/v1/nothing").status_code == 404
    refused = client.delete("/v1/stats")
    assert (refused.status_code, refused.headers["Allow"]) == (405, "GET, HEAD, OPTIONS")
    assert client.options("/v1/stats").headers["Allow"] == "GET, HEAD, OPTIONS"
    head = client.head("/v1/stats")
    assert (head.status_code, head.content) == (200, b"")
    assert client.get("/v1/stats", headers={"Accept": "text/html"}).status_code == 406
    assert client.get("/v1/stats", headers={"Accept": "text/html, */*;q=0.1"}).status_code == 200
    assert client.post("/v1/queues/q/tasks", data={"name": "x"}).status_code == 415
    assert client.post("/v1/queues/q/tasks", content="{", headers=JSON).status_code == 400
    assert client.post("/v1/queues/q q/tasks", json={}).status_code == 400
    assert client.get("/v1/tasks", params={"color": "red"}).status_code == 400
    unknown = client.get("/v1/tasks/00000000-0000-0000-0000-000000000000")
    assert (unknown.status_code, unknown.json()["type"]) == (404, "NOT_FOUND")
    deep = b'{"payload":' + b"[" * 100_000
    assert client.post("/v1/queues/q/tasks", content=deep, headers=JSON).status_code == 400


JSON = {"Content-Type": "application/json"}


def test_a_registered_worker(client: httpx.Client) -> None:
    worker = "0197f0a1-b2c3-7d4e-8f90-a1b2c3d4e5f6"
    registered = client.put(f"/v1/workers/{worker}", json={"name": "curl", "concurrency": 2})
    assert registered.json()["dead_after"] == 30
    client.post("/v1/queues/own/tasks", json={})
    claim = {"worker_id": worker, "claim_number": 1, "lowest_unanswered": 1}
    (run,) = client.post("/v1/queues/own/claims", json=claim).json()["tasks"]
    again = client.post("/v1/queues/own/claims", json=claim).json()["tasks"]
    assert again == [run]
    beat = client.post(f"/v1/workers/{worker}/heartbeat", json={"tokens": [run["token"], 10**9]})
    assert beat.json() == {"invalid": [10**9], "cancel": [], "stop": False}
    assert client.delete(f"/v1/workers/{worker}").json() == {"released": 1}


def test_the_page_to_try_it_loads_nothing_from_elsewhere(client: httpx.Client) -> None:
    page = client.get("/try")
    assert "default-src 'none'" in page.headers["Content-Security-Policy"]
    assert "http://" not in page.text.replace("http://127.0.0.1", "")
    assert "https://" not in page.text
    assert client.get("/openapi.json").json()["openapi"] == "3.1.0"


def test_a_full_queue_says_when_to_come_again(tmp_path: Path) -> None:
    with rest_node(tmp_path, {"broker.queue_depth_threshold": 1}) as (_, client):
        assert client.post("/v1/queues/q/tasks", json={}).status_code == 201
        full = client.post("/v1/queues/q/tasks", json={})
        assert (full.status_code, full.json()["type"]) == (429, "QUEUE_FULL")
        assert int(full.headers["Retry-After"]) >= 1


def test_the_same_key_with_another_request_is_refused(client: httpx.Client) -> None:
    def submit(body: str, **headers: str) -> int:
        sent = {"Idempotency-Key": "order 18", **headers}
        return client.post("/v1/queues/twice/tasks", content=body, headers=sent).status_code

    assert submit('{"kwargs": {"a": 1, "b": 2}, "name": "n"}') == 201
    (run,) = client.post("/v1/queues/twice/claims").json()["tasks"]
    assert without_mark(run["headers"]) == {}
    client.post(f"/v1/claims/{run['claim']}/complete")
    trace = f"00-{'1' * 32}-{'2' * 16}-01"
    assert submit('{"name":"n","ttl":null,"kwargs":{"b":2,"a":1}}', traceparent=trace) == 200
    assert submit('{"kwargs": {"a": 1, "b": 3}, "name": "n"}') == 409
    assert submit('{"kwargs": {"a": 1, "b": 2}, "name": "n", "priority": 1}') == 409


@pytest.mark.parametrize("shape", ["one", "batch", "atomic"])
def test_a_repeat_may_have_other_headers_and_times(client: httpx.Client, shape: str) -> None:
    def submit(number: int, argument: int = 1) -> httpx.Response:
        task = {"args": [argument], "headers": {"request-id": f"r{number}"}, "ttl": 600 + number}
        dated = {**task, "run_at": f"2099-01-0{number}T00:00:00Z"}
        delayed = {**task, "delay": 60 + number, "unique": shape, "unique_for": number}
        body = dated if shape == "one" else {"tasks": [dated, delayed], "atomic": shape == "atomic"}
        return client.post("/v1/queues/anew/tasks", json=body, headers={"Idempotency-Key": shape})

    first, second = submit(1), submit(2)
    assert (second.status_code, second.json()) == (200, first.json())
    assert "error" not in first.text
    assert "ALREADY_EXISTS" in submit(2, argument=2).text


@pytest.mark.parametrize("atomic", [False, True])
def test_a_submit_through_0_3_is_recognized(
    client: httpx.Client, broker: taskq.Client, atomic: bool
) -> None:
    said = b'{"delay_ms": 60000, "headers": {"a": "b"}, "queue": "old"}'
    terms = {"fingerprint": sha256(said).hexdigest()[:32]}
    earlier = broker.call(Enqueue([NewTask(id_of_key("old", f"{atomic}/1"), "old", terms=terms)]))
    body = {"tasks": [{}, {"delay": 60, "headers": {"a": "b"}}], "atomic": atomic}
    sent = client.post("/v1/queues/old/tasks", json=body, headers={"Idempotency-Key": str(atomic)})
    assert [one["ok"] for one in sent.json()["answers"]] == [True, True]
    assert earlier.answers[0][1][0].hex() in sent.text.replace("-", "")


def test_a_repeated_change_of_a_map_may_have_another_ttl(client: httpx.Client) -> None:
    first, second, other = (
        client.put(
            "/v1/maps/m/keys/k", json={"value": value, "ttl": ttl}, headers={"Idempotency-Key": "k"}
        )
        for value, ttl in ((1, 600), (1, 599), (2, 600))
    )
    assert other.status_code == 409
    assert (second.status_code, second.json()) == (200, first.json())


def test_null_for_every_field_that_is_not_set(client: httpx.Client) -> None:
    document = client.get("/openapi.json").json()
    nulls = dict.fromkeys(document["components"]["schemas"]["Submit"]["properties"])
    task = {**nulls, "args": [1], "tags": ["a,b"], "keep_args": True}
    path = "/v1/queues/nulls"
    made = client.post(f"{path}/tasks", json={**task, "tasks": None, "atomic": None})
    assert client.post(f"{path}/tasks", json={**nulls, "tasks": [task]}).json()["answers"][0]["ok"]
    terms = client.get(f"{made.headers['Location']}/details").json()["terms"]
    assert terms == {"tags": ["a,b"], "keep_args": True}
    body = document["paths"]["/v1/queues/{queue}/claims"]["post"]["requestBody"]["content"]
    nulls = dict.fromkeys(body["application/json"]["schema"]["properties"])
    (run,) = client.post(f"{path}/claims", json=nulls).json()["tasks"]
    assert run["payload"] == {"args": [1]}


def test_a_long_body_in_tiny_chunks_and_its_claim(client: httpx.Client) -> None:
    args = [{"n": number, "text": "é" * 9} for number in range(600)]
    chunks = (part.encode() for part in json.JSONEncoder().iterencode({"args": args}))
    assert client.post("/v1/queues/long/tasks", content=chunks).status_code == 201
    (run,) = client.post("/v1/queues/long/claims").json()["tasks"]
    assert run["payload"] == {"args": args}


def test_every_name_can_be_addressed(client: httpx.Client) -> None:
    keys = [".", "..", "a//b/../c", "-", "%2F"]
    for key in keys:
        client.put("/v1/maps/-/key?map=..", json={"key": key, "value": key})
    for key in keys:
        query = urlencode({"map": "..", "key": key})  # httpx 0.27 would send "%2F" as it is
        assert client.get(f"/v1/maps/-/key?{query}").json()["value"] == key
        assert client.delete(f"/v1/maps/-/key?{query}").json()["changed"]
    for body in ({"value": 1}, {"key": "", "value": 1}):
        assert client.put("/v1/maps/m/key", json=body).status_code == 400
    assert client.delete("/v1/maps/m%2Fkeys%2Fk").status_code == 400
    made = client.post("/v1/queues/-/tasks?queue=.")
    assert client.get(made.headers["Location"]).json()["queue"] == "."
