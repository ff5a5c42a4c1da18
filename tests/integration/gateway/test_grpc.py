"""gRPC on a real node, for clients that have nothing but `taskq.proto`."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any
from uuid import uuid4

import grpc
import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from grpc import StatusCode
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import (
    ProtoReflectionDescriptorDatabase,
)

import taskq
from cluster.gateway.grpc.messages import describe
from tests.integration.config.node_process import NodeProcess, serving
from tests.integration.gateway.grpc_node import Worker, generate, grpc_node
from tests.integration.gateway.rest_node import until
from tests.integration.gateway.test_callers import auth, lines
from tests.integration.tls.files import Files


@pytest.fixture(scope="module")
def generated(tmp_path_factory: pytest.TempPathFactory) -> tuple[ModuleType, ModuleType]:
    return generate(tmp_path_factory.mktemp("generated") / "code")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[NodeProcess, grpc.Channel]]:
    with grpc_node(tmp_path_factory.mktemp("node")) as served:
        yield served


@pytest.fixture
def pb(generated: tuple[ModuleType, ModuleType]) -> ModuleType:
    return generated[0]


@pytest.fixture
def stub(generated: tuple[ModuleType, ModuleType], node: tuple[NodeProcess, grpc.Channel]) -> Any:
    return generated[1].TaskqStub(node[1])


def refused(call: Any, request: Any, **how: Any) -> tuple[StatusCode, str, dict[str, str]]:
    """Status, text and trailing metadata of a call that must fail."""
    with pytest.raises(grpc.RpcError) as caught:
        call(request, timeout=20, **how)
    error = caught.value
    return error.code(), error.details(), dict(error.trailing_metadata() or ())


def test_a_client_and_a_worker(pb: ModuleType, stub: Any) -> None:
    submitted = stub.SubmitTask(pb.SubmitTaskRequest(queue="a", name="double", payload=b"21"))
    worker = Worker(pb, stub, "a", name="generated")
    worker.hear("begun")
    worker.say(credits=1)
    task = worker.hear("task")
    assert (task.task_id, task.name, task.payload) == (submitted.task_id, "double", b"21")
    worker.complete(task, b"42")
    answer = worker.hear("answer")
    assert answer.state == pb.TASK_STATE_COMPLETED
    status = stub.QueryStatus(pb.QueryStatusRequest(task_id=submitted.task_id, wait_ms=5000))
    assert status.result == b"42"
    # No more credits, so the next task waits until there is one.
    batch = pb.SubmitTasksRequest(tasks=[pb.SubmitTaskRequest(queue="a") for _ in range(2)])
    assert all(one.reply.task_id for one in stub.SubmitTasks(batch).answers)
    assert [one.ready_normal for one in stub.ListQueues(pb.ListQueuesRequest()).queues] == [2]
    worker.say(credits=2)
    for _ in range(2):
        worker.complete(worker.hear("task"))
    assert {worker.hear("answer").state for _ in range(2)} == {pb.TASK_STATE_COMPLETED}
    worker.leave()
    assert list(worker.events) == []


def test_a_wish_to_stop_and_a_stale_token(
    pb: ModuleType, stub: Any, node: tuple[NodeProcess, grpc.Channel]
) -> None:
    task_id = stub.SubmitTask(pb.SubmitTaskRequest(queue="stop")).task_id
    worker = Worker(pb, stub, "stop")
    worker.hear("begun")
    worker.say(credits=1)
    task = worker.hear("task")
    stub.CancelTask(pb.CancelTaskRequest(task_id=task_id))
    stop = worker.hear("stop")
    assert (stop.task_id, stop.token, stop.lost) == (task_id, task.token, False)
    stub.CancelTask(pb.CancelTaskRequest(task_id=task_id, force=True))
    worker.complete(task)
    assert worker.hear("answer").refusal.code == "STALE_TOKEN"
    worker.leave()


def test_a_broken_stream_gives_its_tasks_back(pb: ModuleType, stub: Any) -> None:
    task_id = stub.SubmitTask(pb.SubmitTaskRequest(queue="broken")).task_id
    worker = Worker(pb, stub, "broken")
    worker.hear("begun")
    worker.say(credits=1)
    worker.hear("task")
    worker.events.cancel()

    def state() -> int:
        return stub.QueryStatus(pb.QueryStatusRequest(task_id=task_id)).state

    until(lambda: state() == pb.TASK_STATE_READY, "the task is ready again")


def test_refusals_say_what_is_wrong(pb: ModuleType, stub: Any) -> None:
    code, text, trailing = refused(stub.QueryStatus, pb.QueryStatusRequest(task_id=str(uuid4())))
    assert (code, trailing["taskq-error"]) == (StatusCode.NOT_FOUND, "NOT_FOUND")
    assert "there is no task" in text
    code, text, _ = refused(stub.QueryStatus, pb.QueryStatusRequest(task_id="1"))
    assert (code, text) == (StatusCode.INVALID_ARGUMENT, "task_id: must be a UUID, got '1'")
    code, text, _ = refused(stub.SubmitTask, pb.SubmitTaskRequest(queue="no such name!"))
    assert code is StatusCode.INVALID_ARGUMENT
    assert "queue" in text
    code, text, _ = refused(stub.SubmitTask, pb.SubmitTaskRequest(queue="q", priority=256))
    assert (code, "priority" in text) == (StatusCode.INVALID_ARGUMENT, True)
    with pytest.raises(grpc.RpcError) as caught:
        list(stub.Work(iter([pb.WorkRequest(credits=1)]), timeout=20))
    assert "begin" in caught.value.details()


def test_health_and_reflection(node: tuple[NodeProcess, grpc.Channel]) -> None:
    _, channel = node
    health = health_pb2_grpc.HealthStub(channel)
    for service in ("", "taskq.v1.Taskq"):
        answer = health.Check(health_pb2.HealthCheckRequest(service=service), timeout=20)
        assert answer.status == answer.SERVING
    first = next(health.Watch(health_pb2.HealthCheckRequest(), timeout=20))
    assert first.status == first.SERVING
    database = ProtoReflectionDescriptorDatabase(channel)
    assert "taskq.v1.Taskq" in database.get_services()
    found = database.FindFileContainingSymbol("taskq.v1.Taskq")
    assert found == describe()


def test_protoc_reads_the_file_as_the_gateway_does(
    generated: tuple[ModuleType, ModuleType],
) -> None:
    read = FileDescriptorProto()
    generated[0].DESCRIPTOR.CopyToProto(read)
    assert read == describe()


def test_keys_and_certificates_are_those_of_the_node(
    generated: tuple[ModuleType, ModuleType], tmp_path: Path
) -> None:
    pb, stubs = generated
    files = Files(tmp_path / "tls")
    cert, key = files.client()
    given = {**files.api("node1"), "api.client_ca_file": files.ca, **auth()}
    secrets = grpc.ssl_channel_credentials(
        files.ca.read_bytes(), key.read_bytes(), cert.read_bytes()
    )
    with grpc_node(tmp_path, given, secrets) as (node, channel):
        stub = stubs.TaskqStub(channel)
        request = pb.SubmitTaskRequest(queue="mail.out")
        assert refused(stub.SubmitTask, request)[0] is StatusCode.UNAUTHENTICATED
        mailer = [("authorization", "Bearer mailer")]
        assert stub.SubmitTask(request, metadata=mailer).task_id
        other = pb.SubmitTaskRequest(queue="other")
        code, _, trailing = refused(stub.SubmitTask, other, metadata=mailer)
        assert (code, trailing["taskq-error"]) == (
            StatusCode.PERMISSION_DENIED,
            "PERMISSION_DENIED",
        )
        boss = [("authorization", "Bearer boss")]
        stub.PauseQueue(pb.PauseQueueRequest(queue="mail.out"), metadata=boss)
        told = "a client was refused: it sent no valid API key"
        until(lambda: lines(node, told), "the node logs it")
        assert lines(node, told)[0]["address"].startswith("127.0.0.1:")
        # Without a certificate nobody gets in.
        bare = grpc.ssl_channel_credentials(files.ca.read_bytes())
        with (
            grpc.secure_channel(node.served["grpc"], bare) as channel,
            pytest.raises(grpc.RpcError) as caught,
        ):
            stubs.TaskqStub(channel).SubmitTask(request, timeout=5, metadata=mailer)
        assert caught.value.code() is StatusCode.UNAVAILABLE


def test_a_node_that_stops_says_so_and_keeps_nothing(
    generated: tuple[ModuleType, ModuleType], tmp_path: Path
) -> None:
    pb, stubs = generated
    with grpc_node(tmp_path) as (node, channel):
        stub = stubs.TaskqStub(channel)
        task_id = stub.SubmitTask(pb.SubmitTaskRequest(queue="q")).task_id
        worker = Worker(pb, stub, "q")
        worker.hear("begun")
        worker.say(credits=1)
        worker.hear("task")
        port = {"broker.port": node.served["broker"].rpartition(":")[2]}
        assert node.end(signal.SIGTERM) == 0
        with pytest.raises(grpc.RpcError) as caught:
            list(worker.events)
        assert caught.value.code() is StatusCode.UNAVAILABLE
    with (
        serving(tmp_path, port) as node,
        taskq.Client(f"taskq://{node.served['broker']}") as client,
    ):
        assert client.status(task_id).state.name == "READY"


def test_flow_control_schedules_and_maps(pb: ModuleType, stub: Any) -> None:
    stub.PutLimit(pb.PutLimitRequest(name="openai", rate=500))
    task = pb.NewTask(queue="flow", terms={"unique": "7", "limits": "openai"})
    first, second = stub.Enqueue(pb.EnqueueRequest(tasks=[task, task])).answers
    assert (second.reply.task_id, second.reply.joined) == (first.reply.task_id, True)
    worker = Worker(pb, stub, "flow")
    worker.hear("begun")
    worker.say(credits=1)
    held = worker.hear("task")
    run = {"task_id": held.task_id, "token": held.token}
    worker.say(pause=pb.PauseRunRequest(**run, limit="openai", pause_ms=600_000))
    worker.hear("answer")
    worker.leave()
    (limit,) = stub.ListLimits(pb.ListLimitsRequest()).limits
    assert (limit.period_ms, limit.holding) == (1000, "limit_closed")

    stub.PutSchedule(pb.PutScheduleRequest(name="daily", queue="timed", every_ms=86_400_000))
    made = stub.TriggerSchedule(pb.TriggerScheduleRequest(name="daily"))
    daily = stub.GetSchedule(pb.GetScheduleRequest(name="daily"))
    assert (len(daily.next_wall_ms), daily.recent[0].task_id) == (3, made.task_id)

    assert stub.AddToKey(pb.AddToKeyRequest(map="m", key="n", amount=-2)).sum == -2
    assert stub.GetKeys(pb.GetKeysRequest(map="m", keys=["n"])).pairs[0].value == b"-2"
