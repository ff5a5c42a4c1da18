from opentelemetry.trace import SpanKind, StatusCode

from taskq.errors import StaleToken, TaskqError
from taskq.results import TaskState
from taskq.telemetry.points import sending, settling
from tests.recorded import Recorded, leads_to
from tests.unit.telemetry.made import ID_TEXT, claimed, command


def settle(*answers: TaskState | TaskqError) -> None:
    """Hands in outcomes of as many tasks, and gets these answers."""
    with sending([command()], "shop") as sent:
        tasks = [claimed(sent.commands[0], token) for token in range(len(answers))]
    with settling(tasks, "worker-1") as told:
        told(list(answers))


def test_an_outcome_is_linked_to_the_submit_and_says_the_state(recorded: Recorded) -> None:
    settle(TaskState.COMPLETED)
    span = recorded.span("settle mails")
    (link,) = span.links
    assert leads_to(link, recorded.span("send mails"))
    assert dict(link.attributes or {}) == {
        "messaging.message.id": ID_TEXT,
        "messaging.taskq.task.state": "completed",
    }
    assert span.kind is SpanKind.CLIENT
    assert dict(span.attributes or {}) == {
        "messaging.system": "taskq",
        "messaging.destination.name": "mails",
        "messaging.operation.name": "settle",
        "messaging.operation.type": "settle",
        "messaging.message.id": ID_TEXT,
        "messaging.client.id": "worker-1",
    }


def test_a_refused_outcome_is_an_error(recorded: Recorded) -> None:
    settle(TaskState.DEAD, StaleToken("STALE_TOKEN", "another worker has it"))
    span = recorded.span("settle mails")
    first, second = (dict(link.attributes or {}) for link in span.links)
    assert first["messaging.taskq.task.state"] == "dead"
    assert second["error.type"] == "STALE_TOKEN"
    assert (span.attributes or {})["error.type"] == "STALE_TOKEN"
    assert (span.attributes or {})["messaging.batch.message_count"] == 2
    assert span.status.status_code is StatusCode.ERROR
