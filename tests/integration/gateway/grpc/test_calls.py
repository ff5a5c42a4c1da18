"""gRPC on a real node, for clients that have nothing but `taskq.proto`."""

import json
import shutil
import signal
import socket
import subprocess
import time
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
from chaos.live.node import LiveNode
from cluster.gateway.grpc.messages import describe
from taskq.limits import CONTENT_SIZE_DEFAULT, ERROR_SIZE_MAX, MIB
from tests.integration.gateway.grpc_node import Worker, generate, grpc_node
from tests.integration.gateway.rest_node import gateway_of
from tests.integration.gateway.test_callers import auth, lines
from tests.integration.tls.files import Files
from tests.nodes import serving_node
from tests.waiting import until


@pytest.fixture(scope="module")
def generated(tmp_path_factory: pytest.TempPathFactory) -> tuple[ModuleType, ModuleType]:
    return generate(tmp_path_factory.mktemp("generated") / "code")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[LiveNode, grpc.Channel]]:
    with grpc_node(tmp_path_factory.mktemp("node")) as served:
        yield served


@pytest.fixture
def pb(generated: tuple[ModuleType, ModuleType]) -> ModuleType:
    return generated[0]


@pytest.fixture
def stub(generated: tuple[ModuleType, ModuleType], node: tuple[LiveNode, grpc.Channel]) -> Any:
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
    pb: ModuleType, stub: Any, node: tuple[LiveNode, grpc.Channel]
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
    for field, value in (("lease_ms", -1), ("concurrency", -1), ("name", "n" * 999)):
        begin = pb.WorkRequest(begin={"queues": ["q"], field: value})
        stream = stub.Work(iter([begin]), timeout=20)
        assert stream.code() is StatusCode.INVALID_ARGUMENT
        assert stream.details().startswith(f"begin: {field}: must be")


def test_health_and_reflection(node: tuple[LiveNode, grpc.Channel]) -> None:
    _, channel = node
    health = health_pb2_grpc.HealthStub(channel)
    for service in ("", "taskq.v1.Taskq"):
        answer = health.Check(health_pb2.HealthCheckRequest(service=service), timeout=20)
        assert answer.status == answer.SERVING
    first = next(health.Watch(health_pb2.HealthCheckRequest(), timeout=20))
    assert first.status == first.SERVING
    database = ProtoReflectionDescriptorDatabase(channel)
    assert "taskq.v1.Taskq" in database.get_services()
    for service in database.get_services():
        assert database.FindFileContainingSymbol(service).service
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
            grpc.secure_channel(node.addresses()["grpc"], bare) as channel,
            pytest.raises(grpc.RpcError) as caught,
        ):
            stubs.TaskqStub(channel).SubmitTask(request, timeout=5, metadata=mailer)
        assert caught.value.code() is StatusCode.UNAVAILABLE


@pytest.mark.slow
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
        waiting = stub.QueryStatus.future(pb.QueryStatusRequest(task_id=task_id, wait_ms=60_000))
        watch = health_pb2_grpc.HealthStub(channel).Watch(health_pb2.HealthCheckRequest())
        assert next(watch).status == health_pb2.HealthCheckResponse.SERVING
        assert node.end(signal.SIGTERM) == 0
        with pytest.raises(grpc.RpcError) as caught:
            list(worker.events)
        for ended in (caught.value, waiting):
            assert ended.code() is StatusCode.UNAVAILABLE
            assert dict(ended.trailing_metadata())["taskq-error"] == "UNAVAILABLE"
        assert [one.status for one in watch] == [health_pb2.HealthCheckResponse.NOT_SERVING]
    with (
        serving_node(tmp_path, port=node.port) as node,
        taskq.Client(node.url) as client,
    ):
        assert client.status(task_id).state.name == "READY"


def test_a_batch_without_an_accepted_task_fails(pb: ModuleType, stub: Any) -> None:
    refused = pb.NewTask(queue="batch", terms={"limits": "missing"})
    with pytest.raises(grpc.RpcError) as raised:
        stub.Enqueue(pb.EnqueueRequest(tasks=[refused]))
    assert raised.value.code() is grpc.StatusCode.NOT_FOUND
    reply = stub.Enqueue(pb.EnqueueRequest(tasks=[refused, pb.NewTask(queue="batch")]))
    assert [answer.HasField("reply") for answer in reply.answers] == [False, True]


def test_a_task_names_the_one_ahead_in_its_lane(pb: ModuleType, stub: Any) -> None:
    terms = {"lane": "ann", "lane_concurrency": "1", "until_end": "1"}
    tasks = [pb.NewTask(queue="ordered", name=name, terms=terms) for name in "ab"]
    first, second = stub.Enqueue(pb.EnqueueRequest(tasks=tasks)).answers
    (cause,) = stub.ExplainTasks(pb.ExplainTasksRequest(task_ids=[second.reply.task_id])).causes
    assert (cause.code, cause.tasks_ahead) == ("lane_order", [first.reply.task_id])


def test_a_total_timeout_ends_a_task(pb: ModuleType, stub: Any) -> None:
    task = pb.NewTask(queue="overdue", terms={"total_timeout_ms": "50"})
    (answer,) = stub.Enqueue(pb.EnqueueRequest(tasks=[task])).answers
    request = pb.QueryStatusRequest(task_id=answer.reply.task_id, wait_ms=20_000)
    assert stub.QueryStatus(request).reason == "total_timeout of 50 ms ran out"


def test_a_task_that_runs_at_most_once_survives_only_a_safe_release(
    pb: ModuleType, stub: Any
) -> None:
    task = pb.NewTask(queue="once", terms={"at_most_once": "1"})
    stub.Enqueue(pb.EnqueueRequest(tasks=[task]))
    claim = {"worker_id": str(uuid4()), "queues": ["once"], "lowest_unanswered": 1}
    (first,) = stub.ClaimTask(pb.ClaimTaskRequest(claim_number=1, **claim)).tasks
    stub.RunAgain(pb.RunAgainRequest(task_id=first.task_id, token=first.token))
    (second,) = stub.ClaimTask(pb.ClaimTaskRequest(claim_number=2, **claim)).tasks
    released = stub.Nack(pb.NackRequest(task_id=second.task_id, token=second.token))
    assert second.at_most_once
    assert second.retries_left == 0
    assert released.state == taskq.TaskState.DEAD


def test_tasks_that_run_at_most_once_survive_a_reply_that_is_too_large(
    pb: ModuleType, stub: Any
) -> None:
    task = pb.NewTask(queue="large-once", payload=bytes(MIB), terms={"at_most_once": "1"})
    for _ in range(7):
        stub.Enqueue(pb.EnqueueRequest(tasks=[task]))
    claim = {"worker_id": str(uuid4()), "queues": ["large-once"], "max_tasks": 10}
    counts = [
        len(stub.ClaimTask(pb.ClaimTaskRequest(claim_number=n, lowest_unanswered=n, **claim)).tasks)
        for n in (1, 2, 3)
    ]
    assert counts == [3, 3, 1]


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


def test_large_tasks_reach_a_default_client_in_order(pb: ModuleType, stub: Any) -> None:
    request = pb.SubmitTaskRequest(queue="large", payload=bytes(MIB), max_retries=0)
    submitted = [stub.SubmitTask(request).task_id for _ in range(7)]
    claim = {"worker_id": str(uuid4()), "queues": ["large"], "max_tasks": 10}
    replies = [
        stub.ClaimTask(pb.ClaimTaskRequest(claim_number=n, lowest_unanswered=1, **claim))
        for n in (1, 1, 2, 3)
    ]
    assert replies[0].tasks == replies[1].tasks, "a repeat gets the same tasks"
    assert [task.task_id for reply in replies[1:] for task in reply.tasks] == submitted


@pytest.mark.lengthy
def test_a_default_client_reads_several_of_the_largest_values(pb: ModuleType, stub: Any) -> None:
    values = {"a": bytes(3 * MIB // 2), "b": bytes(CONTENT_SIZE_DEFAULT)}
    task_id = stub.SubmitTask(pb.SubmitTaskRequest(queue="largest", payload=values["b"])).task_id
    for key, value in values.items():
        stub.SetKey(pb.SetKeyRequest(map="largest", key=key, value=value))
        stub.Signal(pb.SignalRequest(task_id=task_id, name=key, value=value))

    assert stub.GetKeys(pb.GetKeysRequest(map="largest", keys=["a", "b"])).looked_at == 1
    steps = {"task_id": task_id, "value_size_max": CONTENT_SIZE_DEFAULT}
    first = stub.ReadSteps(pb.ReadStepsRequest(**steps))
    second = stub.ReadSteps(pb.ReadStepsRequest(**steps, after=first.after))
    assert [step.value for step in (*first.steps, *second.steps)] == list(values.values())


def test_large_pages_are_shortened_and_lose_nothing(pb: ModuleType, stub: Any) -> None:
    headers = {f"h{n}": "x" * 1000 for n in range(32)}
    for _ in range(2):
        tasks = [pb.SubmitTaskRequest(queue="wide", headers=headers)] * 75
        stub.SubmitTasks(pb.SubmitTasksRequest(tasks=tasks))
    first = stub.ListTasks(pb.ListTasksRequest(queue="wide", limit=200))
    second = stub.ListTasks(pb.ListTasksRequest(queue="wide", limit=200, after=first.after))
    assert len({task.task_id for task in (*first.tasks, *second.tasks)}) == 150
    assert second.tasks

    keys = ["a", "b", "absent", "c", "d"]
    for key in "abcd":
        stub.SetKey(pb.SetKeyRequest(map="wide", key=key, value=bytes(MIB - 1)))
    found = stub.GetKeys(pb.GetKeysRequest(map="wide", keys=keys))
    assert ([pair.key for pair in found.pairs], found.looked_at) == (["a", "b", "c"], 4)
    page = stub.ListKeys(pb.ListKeysRequest(map="wide"))
    assert ([pair.key for pair in page.pairs], page.after) == (["a", "b", "c"], "c")


def test_a_refused_result_can_be_sent_again(pb: ModuleType, stub: Any) -> None:
    _refused_then_failed(pb, stub, "refused", 0)


@pytest.mark.slow
def test_a_short_lease_is_kept_also_after_a_refused_result(pb: ModuleType, stub: Any) -> None:
    _refused_then_failed(pb, stub, "short", 2.5)


@pytest.mark.slow
def test_the_lease_expires_if_a_refusal_is_ignored(pb: ModuleType, stub: Any) -> None:
    asked = pb.QueryStatusRequest(
        task_id=stub.SubmitTask(pb.SubmitTaskRequest(queue="ignored")).task_id
    )
    worker = Worker(pb, stub, "ignored", lease_ms=1500)
    worker.hear("begun")
    worker.say(credits=1)
    worker.complete(worker.hear("task"), bytes(3 * MIB + 1))
    assert worker.hear("answer").refusal.code == "RESULT_TOO_LARGE"
    assert worker.hear("stop").lost
    until(lambda: stub.QueryStatus(asked).lease_expiries == 1, "the lease has expired")
    worker.leave()


def test_more_large_replies_than_there_is_room_for(pb: ModuleType, stub: Any) -> None:
    stub.SetKey(pb.SetKeyRequest(map="large", key=b"k", value=bytes(1_000_000)))
    calls = [stub.ListKeys.future(pb.ListKeysRequest(map="large"), timeout=20) for _ in range(50)]
    assert {len(call.result().pairs[0].value) for call in calls} == {1_000_000}


@pytest.mark.slow
def test_a_client_may_ping_often(node: tuple[LiveNode, grpc.Channel]) -> None:
    host, _, port = node[0].addresses()["grpc"].rpartition(":")
    ping, pong = (bytes([0, 0, 8, 6, flag]) + bytes(4) + b"keepaliv" for flag in (0, 1))
    with socket.create_connection((host, int(port)), 10) as client:
        client.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4]) + bytes(5))
        heard = b""
        for count in range(1, 7):
            time.sleep(0.7)
            client.sendall(ping)
            while heard.count(pong) < count:
                heard += (part := client.recv(4096))
                assert part
        assert b"too_many_pings" not in heard


def _refused_then_failed(pb: ModuleType, stub: Any, queue: str, secs: float) -> None:
    task_id = stub.SubmitTask(pb.SubmitTaskRequest(queue=queue, max_retries=0)).task_id
    worker = Worker(pb, stub, queue, lease_ms=1500 if secs else 30_000)
    worker.hear("begun")
    worker.say(credits=1)
    task = worker.hear("task")
    worker.complete(task, bytes(3 * MIB + 1))
    assert worker.hear("answer").refusal.code == "RESULT_TOO_LARGE"
    time.sleep(secs)
    error = "x" * 4 * ERROR_SIZE_MAX
    worker.say(result=pb.TaskResultRequest(task_id=task_id, token=task.token, error=error))
    assert worker.hear("answer").state == pb.TASK_STATE_DEAD
    worker.leave()
    assert stub.QueryStatus(pb.QueryStatusRequest(task_id=task_id)).lease_expiries == 0


def test_a_stopped_worker_finishes_and_its_stream_ends(pb: ModuleType, stub: Any) -> None:
    stub.SubmitTask(pb.SubmitTaskRequest(queue="leaving"))
    stopped, other = Worker(pb, stub, "leaving"), Worker(pb, stub, "leaving")
    worker_id = stopped.hear("begun")
    assert other.hear("begun") != worker_id
    stopped.say(credits=2)
    task = stopped.hear("task")
    assert stub.StopWorker(pb.StopWorkerRequest(worker_id=worker_id)).leased == 1
    stopped.hear("stopping")
    later = stub.SubmitTask(pb.SubmitTaskRequest(queue="leaving")).task_id
    stopped.complete(task)
    assert stopped.hear("answer").state == pb.TASK_STATE_COMPLETED
    assert (list(stopped.events), stopped.events.code()) == ([], StatusCode.OK)
    other.say(credits=1)
    assert other.hear("task").task_id == later
    other.leave()
    stopped.leave()


@pytest.mark.lengthy
def test_a_claim_whose_client_hangs_up_takes_nothing(pb: ModuleType, stub: Any) -> None:
    def claim(wait_ms: int) -> Any:
        numbers = {"worker_id": str(uuid4()), "claim_number": 1, "lowest_unanswered": 1}
        return pb.ClaimTaskRequest(queues=["gone"], wait_ms=wait_ms, **numbers)

    assert stub.ClaimTask.future(claim(60_000), timeout=0.2).code() is StatusCode.DEADLINE_EXCEEDED
    task_id = stub.SubmitTask(pb.SubmitTaskRequest(queue="gone")).task_id
    assert [task.task_id for task in stub.ClaimTask(claim(15_000)).tasks] == [task_id]


@pytest.mark.skipif(shutil.which("grpcurl") is None, reason="there is no grpcurl")
@pytest.mark.slow
def test_grpcurl_finds_a_task_and_acts_on_it(node: tuple[LiveNode, grpc.Channel]) -> None:
    def grpcurl(method: str, **request: Any) -> Any:
        words = [
            "grpcurl",
            "-plaintext",
            "-d",
            json.dumps(request),
            node[0].addresses()["grpc"],
            method,
        ]
        done = subprocess.run(words, capture_output=True, text=True, timeout=20)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def call(name: str, **request: Any) -> Any:
        return grpcurl(f"taskq.v1.Taskq/{name}", **request)

    assert grpcurl("grpc.health.v1.Health/Check") == {"status": "SERVING"}
    terms = {"tags": "order_id:4711", "keep_args": "1"}
    call("Enqueue", tasks=[{"queue": "orders", "name": "ship", "payload": "NDI=", "terms": terms}])
    assert call("ActOnTasks", action="cancel", tag="order_id:4711")["done"] == "1"
    (row,) = call("SearchTasks", tag="order_id:4711", state="TASK_STATE_CANCELLED")["tasks"]
    assert (row["tags"], row["payload"]) == (["order_id:4711"], "NDI=")
    assert call("CountTasks", queue="orders")["matched"] == "1"
    (name,) = call("ListTaskNames", queue="orders")["names"]
    assert (name["name"], name["cancelled"]) == ("ship", "1")


@pytest.mark.slow
def test_nobody_can_share_the_port_also_while_the_gateway_restarts(tmp_path: Path) -> None:
    def is_free() -> bool:
        with socket.socket() as other:
            for option in (socket.SO_REUSEADDR, socket.SO_REUSEPORT):
                other.setsockopt(socket.SOL_SOCKET, option, 1)
            try:
                other.bind((host, int(port)))
            except OSError:
                return False
        return True

    with grpc_node(tmp_path) as (node, _):
        host, _, port = node.addresses()["grpc"].rpartition(":")
        assert not is_free()
        gateway = gateway_of(node)
        gateway.kill()
        until(lambda: not gateway.is_running(), "the gateway has ended")
        assert not is_free()
        with grpc.insecure_channel(
            node.addresses()["grpc"], [("grpc.use_local_subchannel_pool", 1)]
        ) as new:
            answer = health_pb2_grpc.HealthStub(new).Check(health_pb2.HealthCheckRequest(), 20)
        assert answer.status == answer.SERVING, "a client that connects meanwhile waits"
