import asyncio

import pytest
from opentelemetry.trace import SpanKind

from taskq.errors import ConnectionFailed
from taskq.telemetry.points import receiving, sending
from taskq.telemetry.spans import LINK_COUNT_MAX
from tests.recorded import Recorded, leads_to
from tests.unit.telemetry.made import ID_TEXT, claimed, command


def test_a_claim_has_a_span_for_each_queue_linked_to_the_submits(recorded: Recorded) -> None:
    with sending([command()], "shop") as first, sending([command("bills")], "shop") as second:
        tasks = [claimed(sent.commands[0]) for sent in (first, second)]
    with receiving(["mails", "bills"], "worker-1") as told:
        assert told(tasks) is tasks
    for queue in ("mails", "bills"):
        span = recorded.span(f"receive {queue}")
        (link,) = span.links
        assert leads_to(link, recorded.span(f"send {queue}"))
        assert dict(link.attributes or {}) == {"messaging.message.id": ID_TEXT}
        assert span.parent is None
        assert span.kind is SpanKind.CLIENT
        assert dict(span.attributes or {}) == {
            "messaging.system": "taskq",
            "messaging.destination.name": queue,
            "messaging.operation.name": "receive",
            "messaging.operation.type": "receive",
            "messaging.batch.message_count": 1,
            "messaging.client.id": "worker-1",
        }


def test_no_link_of_a_large_claim_is_dropped(recorded: Recorded) -> None:
    with sending([command()], "shop") as sent:
        task = claimed(sent.commands[0])
    with receiving(["mails"], "worker-1") as told:
        told([task] * (LINK_COUNT_MAX + 1))
    spans = recorded.spans("receive mails")
    assert [len(span.links) for span in spans] == [LINK_COUNT_MAX, 1]
    assert [span.dropped_links for span in spans] == [0, 0]


def test_a_claim_without_tasks_or_cancelled_leaves_no_span(recorded: Recorded) -> None:
    with receiving(["mails"], "worker-1") as told:
        told([])
    with pytest.raises(asyncio.CancelledError), receiving(["mails"], "worker-1"):
        raise asyncio.CancelledError
    assert recorded.spans() == []


def test_an_error_is_named(recorded: Recorded) -> None:
    with pytest.raises(ConnectionFailed), receiving(["mails"], "worker-1"):
        raise ConnectionFailed("no node answers")
    span = recorded.span("receive mails")
    assert (span.attributes or {})["error.type"] == "taskq.errors.ConnectionFailed"
