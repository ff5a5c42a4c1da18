"""A `traceparent` that comes with a request goes on with the tasks that the request submits."""

from pathlib import Path

import pytest

import taskq
from taskq.client.submitting.marks import without_mark
from tests.integration.gateway.grpc_node import generate, grpc_node
from tests.integration.gateway.rest_node import rest_node
from tests.integration.telemetry.test_trace import working
from tests.recorded import recording
from tests.waiting import until

FOREIGN = f"00-{'ab' * 16}-{'cd' * 8}-01"
OWN = f"00-{'ef' * 16}-{'cd' * 8}-01"


@pytest.mark.slow
def test_a_run_is_linked_to_the_request_that_submitted_by_rest(tmp_path: Path) -> None:
    with rest_node(tmp_path) as (node, rest), recording() as recorded:
        app = taskq.App(node.url)

        @app.task(name="double")
        def double(number: int) -> int:
            return 2 * number

        with working(app.worker("a", executor="thread")):
            sent = rest.post(
                "/v1/queues/a/tasks",
                json={"name": "double", "args": [21]},
                headers={"traceparent": FOREIGN, "tracestate": "vendor=1"},
            )
            assert sent.status_code == 201, sent.text
            task_id = sent.json()["task_id"]
            assert rest.get(f"/v1/tasks/{task_id}?wait=20").json()["result"] == 42
            until(lambda: bool(recorded.spans("settle a")))
        for name in ("receive a", "process a", "settle a"):
            (link,) = recorded.span(name).links
            assert f"{link.context.trace_id:032x}" == "ab" * 16, name
            assert link.context.trace_state.to_header() == "vendor=1"


@pytest.mark.slow
def test_each_task_of_a_batch_carries_it_unless_it_has_one(tmp_path: Path) -> None:
    with rest_node(tmp_path) as (node, rest):
        tasks = [{"name": "a"}, {"name": "b", "headers": {"traceparent": OWN}}]
        sent = rest.post(
            "/v1/queues/a/tasks", json={"tasks": tasks}, headers={"traceparent": FOREIGN}
        )
        assert sent.status_code == 200, sent.text
        # An invalid one is ignored, as the standard wants it.
        odd = rest.post("/v1/queues/a/tasks", json={"name": "c"}, headers={"traceparent": "00-x"})
        assert odd.status_code == 201, odd.text
        with taskq.Client(node.url) as client:
            found = {
                task.name: without_mark(client.status(task.id).headers) for task in client.tasks()
            }
    assert found == {"a": {"traceparent": FOREIGN}, "b": {"traceparent": OWN}, "c": {}}


@pytest.mark.slow
def test_grpc_takes_it_from_the_metadata(tmp_path: Path) -> None:
    pb, stubs = generate(tmp_path / "code")
    with grpc_node(tmp_path) as (node, channel):
        stub = stubs.TaskqStub(channel)
        metadata = (("traceparent", FOREIGN), ("tenant", "a"))
        request = pb.SubmitTaskRequest(queue="a", name="one")
        task_id = stub.SubmitTask(request, metadata=metadata, timeout=20).task_id
        with taskq.Client(node.url) as client:
            assert without_mark(client.status(task_id).headers) == {"traceparent": FOREIGN}
