"""A Celery program on real workers and nodes, with nothing changed but its two URLs."""

import asyncio
import json
import re
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest

from chaos.live.cluster import LiveCluster
from chaos.ports import free_ports
from taskq import Client
from taskq.commands import ListWorkers
from taskq.messages.actions import StopWorker
from tests.integration.contrib_celery.programs import PATIENCE, Programs, make_app
from tests.nodes import bring_up, serving_node, whole_cluster
from tests.waiting import until

pytestmark = pytest.mark.timeout(300)

ALONE = "--without-mingle --without-gossip"


def task(app: Any, name: str, *arguments: Any) -> Any:
    return app.signature(f"shop.{name}", arguments)


def start_chord(app: Any, members: list[Any], word: str) -> Any:
    from celery import chord

    return chord(members, task(app, "collect", word), app=app).delay()


def flower(port: int, path: str) -> dict[str, Any]:
    try:
        with urlopen(f"http://127.0.0.1:{port}/api/{path}", timeout=PATIENCE) as answer:
            return json.load(answer)
    except OSError:
        return {}


def produce(app: Any, stop: threading.Event, expected: list[str]) -> None:
    """Rounds of work, each waited for. Notes the runs that they should make."""
    while not stop.is_set():
        name = f"round{len(expected)}"
        words = [f"{name}-{number}" for number in range(8)]
        members = [task(app, "stubborn", words[0]), *(task(app, "echo", w) for w in words[1:])]
        assert start_chord(app, members, name).get(PATIENCE) == words
        expected += [name, *words[1:], *(f"{words[0]}-{retry}" for retry in range(3))]


def strike(cluster: LiveCluster, app: Any) -> list[str]:
    """Kills the leader, then restarts every node, while work goes on."""
    expected: list[str] = []
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        producing = pool.submit(produce, app, stop, expected)
        try:
            for name in (None, *cluster.nodes):
                if name is None:
                    until(lambda: expected or producing.done(), within_secs=PATIENCE)
                    name = asyncio.run(cluster.leader())
                    cluster.kill(name)
                else:
                    cluster.nodes[name].terminate()
                before = len(expected)
                until(
                    lambda before=before: len(expected) > before or producing.done(),
                    within_secs=PATIENCE,
                )
                cluster.start([name])
                asyncio.run(cluster.whole())
        finally:
            stop.set()
        producing.result()
    return expected


@pytest.mark.slow
def test_through_a_killed_leader_and_a_rolling_restart(programs: Programs, tmp_path: Path) -> None:
    with whole_cluster(tmp_path / "cluster") as cluster, make_app(cluster.url) as app:
        (port,) = free_ports(1)
        programs.start(cluster.url, f"flower --address=127.0.0.1 --port={port}")
        names = ["pool@shop", "solo@shop"]
        workers = [
            programs.start(cluster.url, "worker -n pool@shop -c 3"),
            programs.start(cluster.url, "worker -n solo@shop -P solo -Q idle"),
        ]
        beat = programs.start(cluster.url, "beat")
        until(lambda: len(app.control.ping(names)) == 2, within_secs=PATIENCE)
        until(lambda: set(flower(port, "workers?status=1")) == set(names), within_secs=PATIENCE)
        for priority in (3, 0, 9, 5):
            task(app, "echo", f"rank{priority}").apply_async(queue="ranked", priority=priority)
        revoked = task(app, "echo", "revoked").apply_async(queue="ranked", priority=9)
        revoked.revoke()
        long = task(app, "long", "long", "gate").delay()
        until(lambda: programs.runs("long"), within_secs=PATIENCE)
        sent_at = time.time()
        others = [task(app, "limited", f"limited{number}").delay() for number in range(11)]
        others.append(task(app, "echo", "later").apply_async(countdown=3))

        expected = strike(cluster, app)

        active = app.control.inspect(names, timeout=PATIENCE).active()
        assert long.id in [one["id"] for one in active["pool@shop"]]
        (tmp_path / "gate").touch()
        expected += [result.get(PATIENCE) for result in (long, *others)]
        assert programs.timed_runs("later")[0][1] >= sent_at + 3
        assert programs.timed_runs("limited")[-1][1] >= sent_at + 1  # eleven, at five a second
        app.control.add_consumer("ranked", destination=["solo@shop"])
        until(lambda: len(programs.runs("rank")) == 4, within_secs=PATIENCE)
        assert programs.runs("rank") == ["rank9", "rank5", "rank3", "rank0"]
        assert revoked.state == "REVOKED"
        ticks = len(programs.runs("tick"))
        until(lambda: len(programs.runs("tick")) > ticks, within_secs=PATIENCE)
        programs.kill(beat)
        bodies = [word for word in expected if word.startswith("round") and "-" not in word]
        seen = "tasks?taskname=shop.collect&state=SUCCESS"
        until(lambda: len(flower(port, seen)) == len(bodies), within_secs=PATIENCE)
        app.control.shutdown()
        assert [worker.wait(PATIENCE) for worker in workers] == [0, 0]
        expected += {*programs.runs("tick"), *programs.runs("rank")}
        assert Counter(programs.runs()) == Counter(expected)
        with Client(cluster.url) as client:
            assert client.workers() == []
            assert [one for one in client.maps.list() if "chord" in one.map] == []


@pytest.mark.slow
def test_chords_end_when_a_whole_worker_is_killed(
    programs: Programs, app: Any, url: str, client: Client, prefix: str
) -> None:
    from celery.exceptions import ChordError

    victim = programs.start(f"{url}?lease=8", f"worker -c 2 {ALONE}")
    again = start_chord(app, [task(app, "long", "late", "gate")], "body")
    lost = start_chord(app, [task(app, "long_at_most_once", "early", "gate")], "never")
    until(lambda: len(programs.runs()) == 2, within_secs=PATIENCE)
    until(lambda: list(client.maps[f"{prefix}.celery.started"].pairs()), within_secs=PATIENCE)
    programs.kill(victim)
    (programs.home / "gate").touch()
    programs.start(url, f"worker -P threads -c 2 {ALONE}")
    assert again.get(PATIENCE) == ["late"]
    until(lost.ready, within_secs=PATIENCE)
    assert isinstance(lost.result, ChordError)
    assert "WorkerLostError" in str(lost.result)
    assert Counter(programs.runs()) == {"late": 2, "early": 1, "body": 1}


@pytest.mark.lengthy
@pytest.mark.parametrize("pool", ["prefork", pytest.param("gevent", marks=pytest.mark.slow)])
def test_a_warm_shutdown_ends_what_runs_and_gives_back_the_rest(
    programs: Programs, app: Any, url: str, client: Client, prefix: str, pool: str
) -> None:
    worker = programs.start(url, f"worker -P {pool} -c 2 -n w@shop {ALONE}")
    assert task(app, "has_event_loop").delay().get(PATIENCE) is False
    members = [task(app, "long_at_most_once", word, "runs") for word in "ab"]
    assert start_chord(app, members, "body").get(PATIENCE) == ["a", "b"]
    results = [task(app, "long", f"long{number}", "gate").delay() for number in range(4)]
    until(lambda: len(programs.runs("long")) == 2, within_secs=PATIENCE)
    until(lambda: app.control.ping(["w@shop"]), within_secs=PATIENCE)
    worker.terminate()
    until((programs.home / "stopping").exists, within_secs=PATIENCE)
    (programs.home / "gate").touch()
    assert worker.wait(PATIENCE) == 0
    (queue,) = [one for one in client.queues() if one.name.startswith(prefix)]
    done = sum(result.successful() for result in results)
    assert (queue.leased, queue.ready, len(programs.runs("long"))) == (0, 4 - done, done)


@pytest.mark.slow
def test_a_hard_time_limit_fails_a_task_except_in_an_outage(programs, tmp_path):
    from celery.exceptions import TimeLimitExceeded

    log = tmp_path / "worker.log"
    with serving_node(tmp_path / "node") as node, make_app(node.url) as app:
        programs.start(node.url, f"worker -c 1 --logfile {log} {ALONE}")
        result = task(app, "hurried", "retry", "gate").delay()
        until(programs.runs, within_secs=PATIENCE)
        node.kill()
        (programs.home / "gate").touch()
        until(lambda: "timed out in an outage" in log.read_text(), within_secs=PATIENCE)
        bring_up(node)
        assert result.get(PATIENCE) == "retry"
        with pytest.raises(TimeLimitExceeded):
            task(app, "hurried", "hang", "shut").apply_async(time_limit=0.5).get(PATIENCE)


@pytest.mark.slow
def test_a_task_that_handles_its_time_outs_is_not_requeued(programs, tmp_path):
    log = tmp_path / "worker.log"
    with serving_node(tmp_path / "node") as node, make_app(node.url) as app:
        programs.start(node.url, f"worker -c 1 --logfile {log} {ALONE}")
        task(app, "watched", "hang", "shut").delay()
        until(programs.runs, within_secs=PATIENCE)
        node.kill()
        until(lambda: "its own time-out" in log.read_text(), within_secs=PATIENCE)
        assert "will run again" not in log.read_text()


@pytest.mark.slow
def test_a_worker_that_an_operator_stops_finishes_and_exits(
    programs: Programs, app: Any, url: str, client: Client
) -> None:
    result = task(app, "long", "long0", "gate").delay()
    worker = programs.start(url, f"worker -P threads -c 1 {ALONE}")
    until(lambda: programs.runs("long"), within_secs=PATIENCE)
    (view,) = [one for one in client.call(ListWorkers()).workers if f"-{worker.pid}." in one.name]
    client.call(StopWorker(view.worker_id))
    (programs.home / "gate").touch()
    assert worker.wait(PATIENCE) == 0
    assert result.successful()


@pytest.mark.slow
def test_both_kinds_of_worker_as_the_page_shows_them(
    programs: Programs, node: Any, client: Client
) -> None:
    page = (Path(__file__).parents[3] / "docs/guides/celery.md").read_text("utf-8")
    (source,) = re.findall(r"```python\n(# shop.py.*?)```", page, re.DOTALL)
    (programs.home / "shop.py").write_text(source)
    programs.start(node.url, f"worker -P solo {ALONE}")
    programs.start(node.url, "worker shop:native --concurrency 1", "taskq.cli")
    with make_app(node.url) as app:
        task(app, "send_invoice", 7).apply_async(task_id="invoice-7").get(PATIENCE)
    (moved,) = client.tasks(queue="native")
    assert b"invoice 7" in client.result(moved.id, timeout=PATIENCE)


@pytest.mark.slow
@pytest.mark.parametrize(("pool", "more"), [("solo", 0), ("gevent", 1)])
def test_a_stopping_worker_gives_back_its_prefetched_tasks_at_once(
    programs: Programs, app: Any, url: str, client: Client, prefix: str, pool: str, more: int
) -> None:
    """Celery's gevent pool holds one more task while it waits for room."""
    for number in range(8):
        task(app, "long", f"long{number}", "gate").delay()
    words = f"worker -P {pool} -c 1 --prefetch-multiplier 6 {ALONE}"
    worker = programs.start(f"{url}?lease=10", words)

    def ready() -> int:
        return sum(one.ready for one in client.queues() if one.name.startswith(prefix))

    until(lambda: programs.runs("long") and ready() == 2, within_secs=PATIENCE)
    worker.terminate()
    until(lambda: ready() >= 7 - more, within_secs=PATIENCE)
    (programs.home / "gate").touch()
    assert worker.wait(PATIENCE) == 0
    assert len(programs.runs("long")) == 8 - ready() <= 1 + more


@pytest.mark.slow
@pytest.mark.parametrize("pool", ["threads", "gevent"])
def test_a_worker_leaves_a_cancelled_queue_alone_and_goes_on_with_the_others(
    programs: Programs, app: Any, connection: Any, url: str, pool: str
) -> None:
    programs.start(url, f"worker -P {pool} -c 2 -Q a,b -n w@shop {ALONE}")
    assert task(app, "echo", "first").apply_async(queue="a").get(PATIENCE) == "first"
    until(
        lambda: app.control.cancel_consumer("a", destination=["w@shop"], reply=True),
        within_secs=PATIENCE,
    )
    inspect = app.control.inspect(["w@shop"], timeout=PATIENCE)
    until(
        lambda: len(inspect.active_queues()["w@shop"]) == 1, within_secs=PATIENCE
    )  # Celery replies before it acts
    results = [task(app, "echo", queue).apply_async(queue=queue) for queue in "ab"]
    assert results[1].get(PATIENCE) == "b"
    assert connection.default_channel.queue_declare("a", passive=True).message_count == 1
    app.control.add_consumer("a")
    assert results[0].get(PATIENCE) == "a"
