"""Server-sent events of a queue and of a task, and how a reader goes on elsewhere."""

import base64
import contextlib
import json
import signal
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from uuid import UUID

import httpx
import pytest

import taskq
from chaos.live.node import LiveNode
from taskq.messages.output import Part, Write, WriteOutput
from tests.integration.gateway.rest_node import rest_node
from tests.integration.gateway.rest_run import BOSS, Run
from tests.integration.gateway.test_callers import auth, bearer

pytestmark = pytest.mark.slow

Event = dict[str, Any]


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[LiveNode, httpx.Client]]:
    with rest_node(tmp_path_factory.mktemp("events"), auth()) as found:
        yield found


@contextmanager
def reading(
    client: httpx.Client, queue: str, last: str = "", key: str = "boss"
) -> Iterator[Iterator[Event]]:
    """The events of a queue as they come."""
    headers = {**bearer(key), **({"Last-Event-ID": last} if last else {})}
    with client.stream("GET", "/v1/events", params={"queue": queue}, headers=headers) as answer:
        assert answer.status_code == 200
        assert answer.headers["Content-Type"].startswith("text/event-stream")
        yield _events(answer.iter_lines())


def _events(lines: Iterator[str]) -> Iterator[Event]:
    found: Event = {}
    for line in lines:
        name, _, value = line.partition(": ")
        if line and name:
            found[name] = json.loads(value) if name == "data" else value
        elif found:
            yield found
            found = {}


def kill_one(client: httpx.Client, queue: str) -> str:
    """Submits a task and fails it for good; its id."""
    headers = bearer("boss")
    client.post(f"/v1/queues/{queue}/tasks", json={"max_retries": 0}, headers=headers)
    claim = client.post(f"/v1/queues/{queue}/claims", json={"wait": 5}, headers=headers)
    (run,) = claim.json()["tasks"]
    client.post(f"/v1/claims/{run['claim']}/fail", json={"error": "no"}, headers=headers)
    task: str = run["task_id"]
    return task


def test_counts_and_dead_tasks_are_told(served: tuple[LiveNode, httpx.Client]) -> None:
    _, client = served
    kill_one(client, "mail.a")  # before anybody reads
    with reading(client, "mail.a", key="mailer") as events:
        assert "retry" in next(events)
        assert len(next(events)["id"]) == 48
        first = next(events)
        assert (first["event"], first["data"]["dead"]) == ("queue", 1)
        other, task = kill_one(client, "mail.b"), kill_one(client, "mail.a")
        assert other != task
        dead = next(event for event in events if event.get("event") == "dead")
        assert dead["data"]["task_id"] == task
        while next(events).get("data", {}).get("dead") != 2:
            pass
    missed = [kill_one(client, "mail.a") for _ in range(3)]
    with reading(client, "mail.a", last=dead["id"]) as events:
        found = [next(event for event in events if event.get("event") == "dead") for _ in missed]
        assert [event["data"]["task_id"] for event in found] == missed


def test_who_may_not_read(served: tuple[LiveNode, httpx.Client]) -> None:
    _, client = served

    def status(key: str, last: str = "", **query: str) -> int:
        headers = {**bearer(key), "Last-Event-ID": last}
        return client.get("/v1/events", params=query, headers=headers).status_code

    assert status("mailer", queue="shop") == 403
    assert status("nobody", queue="mail.a") == 401
    assert status("boss") == 400
    assert status("boss", queue="a", more="b") == 400
    assert status("boss", "xyz", queue="a") == 400
    assert client.head("/v1/events?queue=mail.a", headers=bearer("boss")).status_code == 200


def told(events: Iterator[Event]) -> Iterator[tuple[str, Any]]:
    return ((one["event"], one["data"]) for one in events if "event" in one)


def whole(run: Run, last: str = "", **query: str) -> list[Event]:
    headers = {**BOSS, "Last-Event-ID": last}
    answer = run.client.get(f"{run.path}/stream", params=query, headers=headers)
    return [one for one in _events(answer.raise_for_status().iter_lines()) if "event" in one]


def test_output_arrives_as_it_is_written(served: tuple[LiveNode, httpx.Client]) -> None:
    run, text = Run(served[1]), " a\r\n\ndata: b\r\x85\u2028é\0"
    with run.client.stream("GET", f"{run.path}/stream", headers=BOSS) as answer:
        events = told(_events(answer.iter_lines()))
        run.write("", text, progress=1, progress_of=2)
        assert next(events) == ("piece", {"text": text, "step": None, "step_name": None})
        assert next(events) == ("progress", {"done": 1, "of": 2})
        run.again()
        assert next(events) == ("again", {"step": None, "step_name": None})
        assert next(events) == ("progress", {"done": 0, "of": None})
        run.write("x", "y", lines=["said"])
        run.complete()
        assert [kind for kind, _ in events] == ["piece", "piece", "end"]
    *_, x, y, end = (one for one in whole(run) if "id" in one)
    assert (x["data"]["text"], end["data"]) == ("x", {"state": "completed"})
    assert whole(run, x["id"], after="0")[0] == whole(run, after=x["id"])[0] == y
    back = run.client.get(f"{run.path}/stream", headers={**BOSS, "Last-Event-ID": end["id"]})
    assert back.status_code == 204
    page = run.client.get(f"{run.path}/output", headers=BOSS).json()
    assert ([one["data"] for one in page["entries"][-2:]], page["more"]) == (["x", "y"], False)
    (line,) = run.client.get(f"{run.path}/log", headers=BOSS).json()["lines"]
    assert (line["attempt"], line["data"]) == (2, "said")


def test_what_is_refused_of_output(served: tuple[LiveNode, httpx.Client]) -> None:
    run = Run(client := served[1])
    run.write("x")

    def status(key: str, **query: str) -> int:
        return client.head(f"{run.path}/stream", params=query, headers=bearer(key)).status_code

    def written(key: str = "boss", **body: Any) -> int:
        path = f"/v1/claims/{run.claim}/write"
        return client.post(path, content=json.dumps(body), headers=bearer(key)).status_code

    assert [status(key) for key in ("boss", "mailer", "nobody")] == [200, 404, 401]
    assert [status("boss", after=one) for one in ("1", "99", "x")] == [200, 409, 400]
    assert status("boss", wait="1") == 400
    assert [written(sequence=one) for one in (1, 3, 0)] == [204, 409, 400]
    assert written("mailer", sequence=2) == 403
    assert written(sequence=2, pieces=["\ud800"]) == written(sequence=2, pieces="x") == 400
    assert written(sequence=2, pieces=["x" * 16_000] * 17) in (400, 413)


def test_a_stream_tells_of_a_deleted_task(served: tuple[LiveNode, httpx.Client]) -> None:
    node, client = served
    with taskq.Client(f"taskq://boss@{node.addresses()['broker']}") as admin:
        task = admin.submit("idle").id
        with client.stream("GET", f"/v1/tasks/{task}/stream", headers=BOSS) as answer:
            admin.actions.delete([task])
            ((kind, problem),) = told(_events(answer.iter_lines()))
    assert (kind, problem["status"]) == ("problem", 404)


def test_encrypted_values_are_marked(served: tuple[LiveNode, httpx.Client]) -> None:
    node, client = served
    run, data = Run(client), b"\xc1tq11a2b3c4d" + bytes(range(200, 240))
    encoded = base64.b64encode(data).decode()
    with taskq.Client(f"taskq://boss@{node.addresses()['broker']}") as worker:
        write = Write(UUID(run.id).bytes, run.token, 1, [Part("", [data])], [data])
        worker.call(WriteOutput([write]))
    run.complete(result_base64=encoded)
    assert whole(run)[0]["data"] == {
        "encrypted": True,
        "text_base64": encoded,
        "step": None,
        "step_name": None,
    }
    task = client.get(run.path, headers=BOSS).json()
    assert (task["encrypted"], task["result_base64"]) == (True, encoded)
    (line,) = client.get(f"{run.path}/log", headers=BOSS).json()["lines"]
    assert (line["encrypted"], line["data_base64"]) == (True, encoded)
    headers = {**BOSS, "Taskq-Page": "1"}
    shown = client.get("/page/view/task", params={"id": run.id}, headers=headers).json()["task"]
    assert (
        shown["result"] == shown["log"]["attempts"]["1"]["text"] == "(encrypted with key 1a2b3c4d)"
    )


def test_a_reader_that_hangs_holds_nobody_up(served: tuple[LiveNode, httpx.Client]) -> None:
    run = Run(client := served[1])
    head = f"GET {run.path}/stream HTTP/1.0\r\nHost: localhost\r\nX-API-Key: boss\r\n\r\n"
    with (
        socket.socket() as hanging,
        client.stream("GET", f"{run.path}/stream", headers=BOSS) as answer,
    ):
        hanging.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        hanging.connect((client.base_url.host, client.base_url.port))
        hanging.sendall(head.encode())
        events = told(_events(answer.iter_lines()))
        for _ in range(11):  # as JSON, far more than the buffers of a connection hold
            run.write(*["\1" * 16_000] * 15)
            assert {next(events)[0] for _ in range(15)} == {"piece"}
        run.complete()
        hanging.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        with hanging.makefile("rb") as rest:
            kinds = [line[7:-1] for line in rest if line.startswith(b"event: ")]
    assert (b"gap" in kinds, kinds[-1]) == (True, b"end")


def test_readers_do_not_hold_up_a_stop(tmp_path: Path) -> None:
    with rest_node(tmp_path) as (node, client), reading(client, "q") as events:
        next(events)
        ended: list[int] = []
        stopping = threading.Thread(target=lambda: ended.append(node.end(signal.SIGTERM)))
        stopping.start()
        with contextlib.suppress(httpx.TransportError):
            list(events)  # to the end of the stream
        stopping.join(15)
        assert ended == [0]
