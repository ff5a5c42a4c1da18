"""The leader shows which queue or function is close to its limit, and logs what finds no room."""

import math

import pytest
from structlog.testing import capture_logs

from cluster.server.monitoring.node_metrics import Metrics
from taskq import commands
from taskq.limits import WEBHOOK_QUEUE
from taskq.machine.live.state import configure as configure_state
from taskq.machine.settings import UNLIMITED
from taskq.messages.flow import Enqueue, NewTask
from tests.unit.server.monitoring.test_metrics import scrape, value
from tests.unit.server.rig import Rig, claim, submit, task_id

USED = "tq_queue_capacity_used_ratio"


def configure(rig, **settings):
    configure_state(rig.replica.machine.state, commands.Configure(settings))


def bury_one(peer, queue):
    (task,) = peer.ask(claim(1, queue)).tasks
    peer.ask(commands.TaskResult(task.task_id, task.token, False, None, "boom", False))


async def test_each_queue_shows_the_limit_that_it_is_closest_to():
    rig = Rig()
    configure(rig, queue_depth_threshold=4, delayed_max=2, queue_bytes_threshold=100_000)
    peer = rig.peer()
    peer.send(submit(1, "deep"), submit(2, "deep"), submit(3, "deep"))
    peer.ask(submit(4, "later", delay_ms=86_400_000))
    peer.ask(submit(5, "failing", name="archive", payload=bytes(60_000)))
    bury_one(peer, "failing")
    peer.ask(submit(6, "failing", name="mail", payload=bytes(30_000)))

    found = await scrape(rig)

    assert value(found, USED, queue="deep") == 0.75
    assert value(found, USED, queue="later") == 0.5
    assert value(found, USED, queue="failing") == pytest.approx(0.9, abs=0.01)
    dead_size = found["tq_task_name_dead_bytes", (("name", "archive"), ("queue", "failing"))]
    assert dead_size == value(found, "tq_dead_letter_bytes")


@pytest.mark.parametrize(("payload_size", "ratio"), [(0, 0.75), (30_000, 0.91)])
async def test_a_queue_shows_the_retries_of_only_its_fullest_function(payload_size, ratio):
    rig = Rig()
    configure(rig, queue_depth_threshold=4, queue_bytes_threshold=100_000)
    peer = rig.peer()
    options = {"payload": bytes(payload_size), "backoff_ms": 60_000}
    for number, name in enumerate(["hook", "hook", "sms"], start=1):
        peer.ask(submit(number, name=name, **options))
        (task,) = peer.ask(claim(number)).tasks
        peer.ask(commands.TaskResult(task.task_id, task.token, False, None, "boom"))
    peer.ask(submit(4, name="mail", **options))

    found = await scrape(rig)

    assert value(found, USED, queue="q") == pytest.approx(ratio, abs=0.01)
    assert "tq_task_name_dead_bytes" not in {name for name, _ in found}


async def test_one_series_stands_for_all_queues_while_they_share_the_limits():
    rig = Rig()
    configure(rig, queue_depth_threshold=4)
    rig.replica.machine.state.usage.cover_up_to(b"")
    rig.peer().send(submit(1, "a"), submit(2, "b"))

    found = await scrape(rig)

    assert {labels: ratio for (name, labels), ratio in found.items() if name == USED} == {
        (("queue", "*"),): 0.5
    }


async def test_dead_letters_without_a_size_limit_have_an_infinite_one():
    rig = Rig()
    configure(rig, dead_size_max=UNLIMITED)

    assert value(await scrape(rig), "tq_dead_letter_bytes_limit") == math.inf


async def test_a_refusal_for_dead_letters_is_logged_with_its_cause_and_counted_each_time():
    rig = Rig()
    metrics = Metrics(rig.replica, rig.server, lambda: 0)
    configure(rig, queue_bytes_threshold=100_000)
    peer = rig.peer()
    large = {"name": "archive", "payload": bytes(60_000)}
    peer.ask(submit(1, **large))
    bury_one(peer, "q")

    with capture_logs() as lines:
        from_the_log = peer.ask(submit(2, **large))
        before_the_log = peer.ask(submit(3, **large))
        mail = peer.ask(submit(4, name="mail", payload=bytes(60_000)))

    assert before_the_log == from_the_log
    assert mail.task_id == task_id(4)
    assert [(line["queue"], line["reason"]) for line in lines] == [("q", from_the_log.message)]
    assert metrics.registry.get_sample_value("tq_queue_cap_refusals_total", {"queue": "q"}) == 2


async def test_a_discarded_webhook_is_logged_and_counted():
    rig = Rig()
    metrics = Metrics(rig.replica, rig.server, lambda: 0)
    rig.server.dispatcher.why_not_notify = lambda *_: None
    configure(rig, queue_bytes_threshold=16 * 1_000)
    peer = rig.peer()
    terms = {"notify": "https://down.example/"}
    peer.ask(Enqueue([NewTask(task_id(number), "q", terms=terms) for number in (1, 2, 3)]))

    with capture_logs() as lines:
        peer.ask(commands.PurgeQueue("q"))

    (discards,) = [line for line in lines if "discarded" in line["event"]]
    assert discards["queue"] == WEBHOOK_QUEUE
    assert discards["count"] == 1
    assert metrics.registry.get_sample_value("tq_webhook_discards_total") == 1
    assert metrics.registry.get_sample_value("tq_webhook_overflows_total") == 1
