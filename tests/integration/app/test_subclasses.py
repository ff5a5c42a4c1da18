"""A subclass of str or int is good wherever its base is."""

import enum

import pytest

import taskq
from taskq.testing import Broker


def member(value):
    """Its `str()` and `format()` are "Choice.ONE", not the value."""
    return enum.Enum("Choice", {"ONE": value}, type=type(value)).ONE


def wrapped(value):
    if isinstance(value, dict):
        return {member(key): member(one) for key, one in value.items()}
    return [member(one) for one in value] if isinstance(value, list) else member(value)


OPTIONS = {
    "queue": "mails",
    "max_retries": 5,
    "timeout": 60,
    "soft_timeout": 30,
    "ttl": 600,
    "backoff": 2,
    "unique_for": 5,
    "on_conflict": "refuse",
    "lane_concurrency": 2,
    "limits": ["api"],
    "notify": "http://127.0.0.1/told",
}


@pytest.mark.parametrize(("priority", "lane"), [("high", "acme"), (7, 7)])
def test_the_options_of_a_task_and_of_a_submit(priority, lane):
    def command(make):
        def send(to, tenant):
            pass

        app = taskq.App(queue=make("main"), codec=make("msgpack"))
        defined = {**OPTIONS, "name": "send", "unique": "to", "lane": "tenant"}
        task = app.task(**{key: make(one) for key, one in defined.items()})(send)
        given = {"priority": priority, "lane": lane, "unique": "key", "headers": {"a": "b"}}
        changed = task.options(delay=make(3), **{key: make(one) for key, one in given.items()})
        tasks = (task, changed, app.by_name(make("other")))
        return repr([one.spec(make("ann"), make(lane)).command()[1:] for one in tasks])

    assert command(wrapped) == command(lambda value: value)


def test_the_arguments_of_a_client():
    mails, one = member("mails"), member(1)
    with Broker() as broker:
        client = broker.client(name=member("web"), timeout=member(5))
        client.limits.put(mails, rate=member("5/s"), concurrency=one)
        client.lanes.weight(mails, member(3))
        client.submit(mails, b"", name=mails, priority=one, lane=mails, limits=[mails])
        client.submit_many([taskq.TaskSpec(queue=mails, name=mails, max_retries=one)])
        assert [task.name for task in client.tasks(queue=mails, limit=member(5))] == ["mails"] * 2
        assert [(lane.lane, lane.weight) for lane in client.lanes.list() if lane.lane] == [
            ("mails", 3)
        ]
        spec = taskq.TaskSpec(queue=mails)
        client.schedules.put(mails, spec, cron=member("@daily"), timezone=member("Asia/Tokyo"))
        assert [schedule.name for schedule in client.schedules.list()] == ["mails"]
        table = client.maps[mails]
        table.set(mails, b"1", ttl=member(60))
        assert table.add(mails, one) == 2
        assert table.get_many([mails]) == {"mails": table.get(mails)} == {"mails": b"2"}
        session = client.worker(name=mails)
        assert len(session.claim([mails], one)) == 1
    assert str(taskq.Pause(mails, one)) == "asked to close the limit mails"
