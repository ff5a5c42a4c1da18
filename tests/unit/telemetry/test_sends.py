import pytest
from opentelemetry.trace import SpanKind, StatusCode

from taskq.commands import SubmitTask
from taskq.errors import ConnectionFailed, QueueFull
from taskq.limits import HEADER_COUNT_MAX
from taskq.telemetry.points import sending
from tests.recorded import PROVIDER, Recorded
from tests.unit.telemetry.made import FOREIGN, ID_TEXT, command


def test_a_submit_is_a_span_whose_context_travels_with_the_task(recorded: Recorded) -> None:
    with (
        PROVIDER.get_tracer("test").start_as_current_span("request") as request,
        sending([command()], "shop") as sent,
    ):
        (task,) = sent.commands
    span = recorded.span("send mails")
    context = span.get_span_context()
    assert context is not None
    known = f"00-{context.trace_id:032x}-{context.span_id:016x}-{context.trace_flags:02x}"
    assert task.headers == {"traceparent": known}
    assert span.parent == request.get_span_context()
    assert span.kind is SpanKind.PRODUCER
    assert span.status.status_code is StatusCode.UNSET
    assert dict(span.attributes or {}) == {
        "messaging.system": "taskq",
        "messaging.destination.name": "mails",
        "messaging.operation.name": "send",
        "messaging.operation.type": "send",
        "messaging.message.id": ID_TEXT,
        "messaging.client.id": "shop",
        "messaging.taskq.task.name": "greet",
    }


def test_a_context_that_the_program_gives_stays_and_is_linked(recorded: Recorded) -> None:
    headers = {"traceparent": FOREIGN, "tenant": "a"}
    with sending([command(headers=headers)], "shop") as sent:
        assert sent.commands[0].headers == headers
    (link,) = recorded.span("send mails").links
    assert (link.context.trace_id, link.context.span_id) == (
        0xABABABABABABABABABABABABABABABAB,
        0xCDCDCDCDCDCDCDCD,
    )
    assert (link.attributes or {})["messaging.message.id"] == ID_TEXT


def test_a_batch_is_one_span_that_all_its_tasks_carry(recorded: Recorded) -> None:
    wrong = QueueFull("QUEUE_FULL", "no room")
    tasks = [command(), command("bills"), wrong]
    with sending(tasks, "shop") as sent:
        first, second, third = sent.commands
        sent([first.id, wrong, wrong])
    assert isinstance(first, SubmitTask)
    assert first.headers["traceparent"] == second.headers["traceparent"]
    assert third is wrong
    span = recorded.span("send")
    attributes = dict(span.attributes or {})
    assert "messaging.destination.name" not in attributes
    assert attributes["messaging.batch.message_count"] == 3
    assert attributes["messaging.taskq.batch.refused_count"] == 2
    assert attributes["error.type"] == "QUEUE_FULL"


def test_an_error_is_named(recorded: Recorded) -> None:
    with pytest.raises(ConnectionFailed), sending([command()], "shop"):
        raise ConnectionFailed("no node answers " + "x" * 10_000)
    span = recorded.span("send mails")
    assert (span.attributes or {})["error.type"] == "taskq.errors.ConnectionFailed"
    assert span.status.status_code is StatusCode.ERROR
    assert len(span.status.description or "") == 250


def test_a_task_with_all_its_headers_taken_is_sent_without_context(recorded: Recorded) -> None:
    headers = {str(number): "" for number in range(HEADER_COUNT_MAX)}
    with sending([command(headers=headers)], "shop") as sent:
        assert sent.commands[0].headers == headers


def test_sent_tasks_are_counted_by_queue_and_error(recorded: Recorded) -> None:
    with sending([command("counted"), command("counted")], "shop") as sent:
        sent([b"", QueueFull("QUEUE_FULL", "no room")])
    points = [
        (point.attributes.get("error.type"), point.value)
        for point in recorded.metric("messaging.client.sent.messages")
        if point.attributes["messaging.destination.name"] == "counted"
    ]
    assert sorted(points, key=str) == [("QUEUE_FULL", 1), (None, 1)]
