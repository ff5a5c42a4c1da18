"""A worker publishes into a full queue."""

from functools import partial

import pytest

from taskq.testing import Broker
from tests.integration.contrib_celery.programs import PATIENCE, make_app


@pytest.mark.lengthy
def test_chains_retries_and_chords_end(app, url, prefix, client, programs, monkeypatch):
    from celery import chain, chord
    from kombu.exceptions import OperationalError

    def task(name, word):
        return app.signature(f"shop.{name}", (word,))

    results = [
        chain(task("echo", "a"), task("collect", "link"), app=app).delay(),
        task("stubborn", "b").delay(),
        chord([task("echo", "c")], task("collect", "body"), app=app).delay(),
    ]
    queue = f"{prefix}.celery"
    client.submit(queue, delay=3_600)
    client.create_queue(queue, max_waiting=1)
    programs.start(url, "worker --pool solo --without-mingle --without-gossip")
    assert [one.get(timeout=PATIENCE / 3) for one in results] == ["a", "b", ["c"]]
    # Another test may have run a worker in this process.
    monkeypatch.setattr("taskq.contrib.celery.exchanges.is_worker", lambda: False)
    with pytest.raises(OperationalError, match="max_waiting"):
        task("echo", "refused").apply_async(retry=False, timeout=1)


def test_only_a_worker_passes_the_depth_of_a_full_queue(monkeypatch):
    from kombu.exceptions import OperationalError

    with Broker(settings={"queue_depth_threshold": 1}) as broker, make_app(broker.url) as app:
        send = partial(app.send_task, "link", ignore_result=True, retry=False)
        monkeypatch.setattr("taskq.contrib.celery.exchanges.is_worker", lambda: True)
        for _ in range(3):
            send()
        assert len(list(broker.client().tasks())) == 3
        monkeypatch.setattr("taskq.contrib.celery.exchanges.is_worker", lambda: False)
        with pytest.raises(OperationalError, match="queue_depth_threshold"):
            send(timeout=1)
