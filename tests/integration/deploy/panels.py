"""Runs every query of the manifests against a Prometheus that watches a cluster under load."""

import threading
import time
from pathlib import Path

from taskq import Client, RequestRefused
from tests.integration.deploy.prometheus import Prometheus
from tests.integration.deploy.queries import Query, queries, runnable
from tests.integration.deploy.rendering import ROOT, render
from tests.nodes import whole_cluster

NAMESPACE = "taskq"
QUEUE = "shop"
WORK_SECS = 15.0


def series_counts(home: Path) -> dict[Query, int]:
    """How many series each query returns after three nodes have worked for a while. Raises
    FileNotFoundError if Prometheus is not installed."""
    found = queries(render(ROOT / "overlays/production"))
    with whole_cluster(home / "cluster") as cluster:
        targets = {
            f"taskq-{place}": node.addresses()["monitoring"]
            for place, node in enumerate(cluster.nodes.values())
        }
        with Prometheus(home / "prometheus", targets, NAMESPACE) as prometheus:
            stop = threading.Event()
            worker = threading.Thread(target=_work, args=(cluster.url, stop))
            worker.start()
            try:
                time.sleep(WORK_SECS)
                given = [prometheus.ask(runnable(query.text, NAMESPACE)) for query in found]
            finally:
                stop.set()
                worker.join()
    return {query: len(series) for query, series in zip(found, given, strict=True)}


def _work(url: str, stop: threading.Event) -> None:
    """Some of everything: tasks done, failed for good and left, a claim that waits, a refusal."""
    with Client(url) as client:
        worker = client.worker()
        worker.register()
        client.limits.put("printer", rate="5/h", concurrency=2)
        while not stop.is_set():
            client.submit(QUEUE, limits=["printer"], priority="high", max_retries=0)
            for _ in range(20):
                client.submit(QUEUE, b"x" * 100, max_retries=0)
            tasks = worker.claim([QUEUE], 10)
            for task in tasks[1:]:
                worker.complete(task, b"done")
            worker.fail(tasks[0], "an example")
            try:
                client.status(bytes(16))
            except RequestRefused:
                pass  # that is what it is for
            worker.claim(["nothing"], 1, wait=0.3)
