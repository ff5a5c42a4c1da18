"""A queue says that its workers do not know a task."""

from taskq.commands import Nack
from taskq.testing import Broker


def test_a_queue_tells_unknown_names_from_delays() -> None:
    with Broker() as broker:
        client = broker.client()
        for queue in ("mails", "reports"):
            client.submit(queue, b"", delay=0.5)
        handle = client.submit("mails", b"", name="shop.newer")
        (task,) = client.worker().claim(["mails"])
        client.call(Nack(task.task_id, task.token, unknown_task=True))
        found = client.explain_queues(["mails", "reports"])
        assert [one.code for one in found] == ["unknown_name", "scheduled"]
        handle.cancel()
        assert client.explain_queues(["mails"])[0].code == "scheduled"
