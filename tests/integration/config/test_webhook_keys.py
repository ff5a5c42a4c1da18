"""Webhooks from real nodes to a test receiver, checked as docs/guides/webhooks.md says."""

import asyncio
import base64
import ssl
from pathlib import Path
from typing import Any

import pytest

import taskq
from chaos.live.cluster import LiveCluster
from taskq.limits import WEBHOOK_QUEUE
from tests.integration.config.receiver import Received, receiving
from tests.integration.config.tested_keys import acts
from tests.integration.tls.files import Files
from tests.nodes import ROOT, serving_node
from tests.waiting import until

SECRET = "whsec_" + base64.b64encode(bytes(range(32))).decode()
PREVIOUS = "the secret of last year"


def settings(url: str, **more: Any) -> dict[str, Any]:
    given = {"allowed_hosts": url, "secret": SECRET, "own_networks": "127.0.0.1", **more}
    return {f"webhooks.{key}": value for key, value in given.items()}


def is_signed(request: Received, secret: str) -> bool:
    page = (ROOT / "docs/guides/webhooks.md").read_text("utf-8")
    names: dict[str, Any] = {}
    exec(page.partition("```python\n")[2].partition("```")[0], names)
    return names["is_from_taskq"](secret, request.headers, request.body)


@acts("webhooks.allowed_hosts", "webhooks.own_networks")
@acts("webhooks.secret", "webhooks.previous_secret")
@pytest.mark.slow
def test_each_end_is_told_over_tls(tmp_path: Path) -> None:
    files = Files(tmp_path / "tls")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*files.node("receiver"))
    with receiving(tls) as receiver:
        url = f"https://127.0.0.1:{receiver.server_port}"
        given = settings(url, previous_secret=PREVIOUS)
        with (
            serving_node(tmp_path, given, environment={"SSL_CERT_FILE": str(files.ca)}) as node,
            taskq.Client(node.url) as client,
        ):
            with pytest.raises(taskq.InvalidRequest, match=r"not in webhooks\.allowed_hosts"):
                client.submit("orders", notify=url.replace("https", "http"))
            assert client.stats().totals["submitted"] == 0

            worker = client.worker()
            handle = client.submit("orders", name="charge", notify=f"{url}/done?order=7")
            worker.complete(*worker.claim(["orders"]), b'{"paid": 7}')
            told = receiver.take()
            assert (told.path, told.event["type"]) == ("/done?order=7", "task.completed")
            assert told.event["data"]["task_id"] == str(handle.id)
            assert told.event["data"]["result"] == {"paid": 7}
            assert is_signed(told, SECRET)
            assert is_signed(told, PREVIOUS)
            assert not is_signed(told._replace(body=told.body + b" "), SECRET)

            client.submit("orders", notify=url, max_retries=0)
            worker.fail(*worker.claim(["orders"]), "ValueError: no card")
            assert "ValueError: no card" in receiver.take().event["data"]["reason"]
            client.submit("orders", notify=url, ttl=0.01)
            assert receiver.take().event["type"] == "task.expired"

            client.submit("orders", notify=url).cancel()
            refused = receiver.take(410)
            (dead,) = until(lambda: list(client.dead(queue=WEBHOOK_QUEUE)), "the delivery is dead")
            assert f"{url} answered 410 Gone" in dead.reason
            client.redrive([dead.id])
            again = receiver.take()
            assert again.event["type"] == "task.cancelled"
            assert again.headers["webhook-id"] == refused.headers["webhook-id"] == str(dead.id)

            with pytest.raises(taskq.RequestRefused):  # or anybody could have bodies signed
                client.submit(WEBHOOK_QUEUE, b"{}")


@acts("webhooks.timeout_secs", "webhooks.concurrency")
@pytest.mark.slow
def test_a_silent_receiver_is_given_up_for_now(tmp_path: Path) -> None:
    with receiving() as receiver:
        url = f"http://127.0.0.1:{receiver.server_port}"
        with (
            serving_node(tmp_path, settings(url, timeout_secs=0.2, concurrency=1)) as node,
            taskq.Client(node.url) as client,
        ):
            for _ in range(2):
                client.submit("orders", notify=url).cancel()
            ids = [task.id for task in client.tasks(queue=WEBHOOK_QUEUE)]
            until(lambda: all(client.status(one).attempts for one in ids), "both were tried")
            tried = [client.status(one).attempts[0] for one in ids]
            first, second = sorted(tried, key=lambda attempt: attempt.started_at)
            assert first.error == f"NotDelivered: {url} did not answer within 0.2 s"
            assert first.ended_at <= second.started_at
            assert not list(client.dead())


@pytest.mark.slow
@pytest.mark.timeout(150)  # a worker's death, and the pause before a retry
def test_a_delivery_outlives_its_node(tmp_path: Path) -> None:
    with receiving() as receiver, LiveCluster(tmp_path, 3) as cluster:
        url = f"http://127.0.0.1:{receiver.server_port}"
        for node in cluster.nodes.values():
            node.settings |= settings(url)
        cluster.start()
        asyncio.run(cluster.whole())
        with taskq.Client(cluster.url) as client:
            client.submit("orders", notify=url).cancel()
            receiver.take(503)
            receiver.take(None)
            (busy,) = client.explain([one.id for one in client.tasks(queue=WEBHOOK_QUEUE)])
            cluster.kill(busy.worker_name.removeprefix("webhooks@"))
            receiver.take()
            until(lambda: client.stats().states["completed"] == 1, "it is delivered")
        assert len({(one.headers["webhook-id"], one.body) for one in receiver.seen}) == 1
