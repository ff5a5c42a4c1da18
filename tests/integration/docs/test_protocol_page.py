"""A client and a worker that know only docs/reference/protocol.md, against real nodes."""

import re
import socket
import uuid
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from taskq.client.network.credential import hash_of
from taskq.testing import Broker
from tests.integration.docs.conftest import DOCS
from tests.nodes import serving_node, whole_cluster
from tests.unit.protocol.page_client import PageClient, read_tables
from tests.waiting import until

PAGE = (DOCS / "reference/protocol.md").read_text("utf-8")
TABLES = read_tables(PAGE)
STATES = {
    name: int(number) for number, name in re.findall(r"^\| (\d) \| (\w+) \|", PAGE, re.MULTILINE)
}
WORKER_ID = b"w" * 16
TIMEOUT_SECS = 40


class Refused(Exception):
    """Has the error code of a refusal."""


class Connection:
    """Sends one request at a time, and returns the fields of its reply by name."""

    def __init__(self, address: str, key: str | None = None) -> None:
        host, _, port = address.removeprefix("taskq://").rpartition(":")
        self._socket = socket.create_connection((host, int(port)), timeout=TIMEOUT_SECS)
        self._client = PageClient(TABLES)
        try:
            self.hello = self.call("Hello", [1], "page", key)
        except Refused:
            self.close()
            raise

    def call(self, name: str, *fields: Any) -> Any:
        self._socket.sendall(self._client.request(name, list(fields)))
        while data := self._socket.recv(65536):
            for kind, request_id, response in self._client.answers(data):
                if request_id != self._client.request_id:
                    continue
                if kind == "refusal":
                    raise Refused(response["code"])
                return response
        raise ConnectionError("the node has closed the connection")

    def submit(self) -> bytes:
        task_id = uuid.uuid7().bytes
        assert self.call("SubmitTask", task_id, "mail", "send", b"hi") == {"task_id": task_id}
        return task_id

    def claim(self, number: int) -> Any:
        (task,) = self.call("ClaimTask", WORKER_ID, number, number, ["mail"], 1, 10_000)["tasks"]
        return record("ClaimedTask", task)

    def close(self) -> None:
        self._socket.close()


def record(name: str, values: list[Any]) -> dict[str, Any]:
    names = [field for field, _, _ in TABLES[name].fields]
    return dict(zip(names, values, strict=False))


@pytest.fixture
def node(broker: Broker) -> Iterator[Connection]:
    with closing(Connection(broker.url)) as connection:
        connection.call("RegisterWorker", WORKER_ID)
        yield connection


def test_a_completed_task_has_its_result(node: Connection) -> None:
    task_id = node.submit()
    task = node.claim(1)
    assert task["payload"] == b"hi"
    assert node.call("Heartbeat", WORKER_ID, [task["token"]])["invalid"] == []
    node.call("TaskResult", task_id, task["token"], True, b"sent")
    status = node.call("QueryStatus", task_id, 10_000)
    assert status["state"] == STATES["completed"]
    assert status["result"] == b"sent"
    assert node.call("DeregisterWorker", WORKER_ID) == {"released": 0}


def test_a_failure_without_a_retry_makes_the_task_dead(node: Connection) -> None:
    task_id = node.submit()
    node.call("TaskResult", task_id, node.claim(1)["token"], False, None, "no address", False)
    status = node.call("QueryStatus", task_id)
    assert status["state"] == STATES["dead"]
    assert record("Attempt", status["attempts"][-1])["error"] == "no address"


def test_the_token_of_an_earlier_run_is_refused(node: Connection) -> None:
    task_id = node.submit()
    old_token = node.claim(1)["token"]
    node.call("Nack", task_id, old_token)
    node.claim(2)
    with pytest.raises(Refused, match="STALE_TOKEN"):
        node.call("TaskResult", task_id, old_token, True)


def test_a_heartbeat_reports_a_cancellation(node: Connection) -> None:
    task_id = node.submit()
    token = node.claim(1)["token"]
    node.call("CancelTask", task_id)
    assert node.call("Heartbeat", WORKER_ID, [token])["cancel"] == [token]
    assert node.call("Nack", task_id, token)["state"] == STATES["cancelled"]


@pytest.mark.slow
def test_a_node_with_keys_allows_only_the_role_of_the_key_in_hello(tmp_path: Path) -> None:
    key = "a key that only this test uses"
    entry = {"role": "producer", "hash": hash_of(key)}
    with serving_node(tmp_path, {"auth.enabled": True, "auth.api_keys": [entry]}) as guarded:
        with pytest.raises(Refused, match="UNAUTHENTICATED"):
            Connection(guarded.url)
        with closing(Connection(guarded.url, key)) as producer:
            producer.submit()
            with pytest.raises(Refused, match="PERMISSION_DENIED"):
                producer.claim(1)


@pytest.mark.slow
def test_requests_that_are_repeated_after_a_failover_take_effect_once(tmp_path: Path) -> None:
    with whole_cluster(tmp_path) as cluster:
        any_node = next(iter(cluster.nodes.values()))
        with closing(Connection(any_node.url)) as first:
            addresses = dict(first.hello["members"])
            leader_id = first.hello["leader"]
        with closing(Connection(addresses.pop(leader_id))) as leader:
            assert leader.hello["node_id"] == leader_id
            task_id = leader.submit()
            token = leader.claim(1)["token"]
        cluster.kill(leader_id)
        _, address = addresses.popitem()
        with closing(Connection(address)) as survivor:
            until(lambda: survivor.call("Ping")["leader"] not in ("", leader_id), "a new leader")
            assert survivor.call("SubmitTask", task_id, "mail", "send", b"hi") == {
                "task_id": task_id
            }
            assert survivor.claim(1)["token"] == token
            outcome = survivor.call("TaskResult", task_id, token, True)
            assert outcome["state"] == STATES["completed"]
            assert survivor.call("TaskResult", task_id, token, True) == outcome
            assert survivor.call("ClaimTask", WORKER_ID, 2, 2, ["mail"])["tasks"] == []
