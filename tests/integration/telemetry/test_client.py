"""Programs that use the client without an app, against the real machine in memory."""

import pytest

from taskq import PipelineFailed
from taskq.errors import StaleToken
from taskq.testing import Broker
from tests.recorded import PROVIDER, leads_to, recording


def test_a_worker_of_ones_own_leaves_a_trace() -> None:
    with Broker() as broker, recording() as recorded:
        client = broker.client()
        with PROVIDER.get_tracer("test").start_as_current_span("request") as request:
            handle = client.submit("mails")
        worker = client.worker(name="mailer")
        [task] = worker.claim(["mails"])
        worker.complete(task)
        with pytest.raises(StaleToken):
            worker.fail(task, "too late")
    sent = recorded.span("send mails")
    assert sent.parent == request.get_span_context()
    (link,) = recorded.span("receive mails").links
    assert leads_to(link, sent)
    settled, refused = recorded.spans("settle mails")
    assert (settled.links[0].attributes or {})["messaging.taskq.task.state"] == "completed"
    for span in (settled, refused):
        assert leads_to(span.links[0], sent)
        assert (span.attributes or {})["messaging.client.id"] == "mailer"
        assert (span.attributes or {})["messaging.message.id"] == str(handle.id)
    assert (refused.attributes or {})["error.type"] == "STALE_TOKEN"


def test_a_batch_is_one_span() -> None:
    with Broker() as broker, recording() as recorded:
        client = broker.client()
        with pytest.raises(PipelineFailed, match="1 of 2"):
            client.submit_many([{"queue": "a"}, {"queue": "a", "priority": 999}])
        [task] = client.worker().claim(["a"])
    span = recorded.span("send a")
    assert (span.attributes or {})["messaging.batch.message_count"] == 2
    assert (span.attributes or {})["error.type"] == "INVALID_REQUEST"
    context = span.get_span_context()
    assert context is not None
    assert f"{context.span_id:016x}" in task.headers["traceparent"]


def test_each_task_of_a_pipeline_continues_the_trace_of_its_submit() -> None:
    requests = []
    with Broker() as broker, recording() as recorded:
        client = broker.client()
        with client.pipeline():
            for _ in range(3):
                with PROVIDER.get_tracer("test").start_as_current_span("request") as request:
                    requests.append(request.get_span_context())
                    client.submit("a")
        tasks = client.worker().claim(["a"], 3)
    for task, context in zip(tasks, requests, strict=True):
        assert f"{context.span_id:016x}" in task.headers["traceparent"]
    assert sum(len(span.links) for span in recorded.spans("send a")) == 3
