"""Starting, asking and values on three nodes with keys: on the wire, over REST and over gRPC."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from types import SimpleNamespace
from typing import NamedTuple
from uuid import UUID, uuid4

import grpc
import httpx
import pytest

import taskq
from chaos.attack.stranger import Stranger
from chaos.live.cluster import LiveCluster
from taskq.errors import Refusal, as_exception
from taskq.messages.flow import NewTask
from taskq.messages.keyed_ids import keyed_id
from taskq.messages.mailbox import Deliver, DeliverFromRun, ReadAnswer
from taskq.messages.output import NewValue, ReadValues, ValueWrite, WriteValues
from taskq.messages.steps import GRAPH_NAME, SCOPE_HEADER, ReadSteps
from tests.integration.gateway.grpc_node import GRPC, generate
from tests.integration.gateway.page.carts import added, carts, stage
from tests.integration.gateway.page.orders import working
from tests.integration.gateway.rest_node import REST
from tests.integration.gateway.rest_run import Run
from tests.integration.gateway.test_callers import auth, bearer
from tests.waiting import until

pytestmark = pytest.mark.slow

KEYS = {role: (role, "ours.*") for role in ("producer", "worker", "viewer")}
KEYS |= {"boss": ("admin", "*"), "other": ("producer", "theirs.*"), "onlooker": ("viewer", "*")}
TRACE = f"00-{'a' * 32}-{'b' * 16}-01"


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    """The addresses of two nodes. A worker with a limited key serves `ours.shop`."""
    with LiveCluster(tmp_path_factory.mktemp("talking"), 3, auth(KEYS) | REST | GRPC) as cluster:
        cluster.key = "boss"
        cluster.start()
        asyncio.run(cluster.whole())
        leader = asyncio.run(cluster.leader())
        found = {
            "leader" if name == leader else "follower": node.addresses()
            for name, node in cluster.nodes.items()
        }
        with taskq.App(f"taskq://worker@{found['follower']['broker']}", queue="ours.shop") as app:
            carts(app)
            with working(app):
                yield found


class AtNode(NamedTuple):
    """Sends commands to one node. A `taskq.Client` would move to the leader."""

    address: str
    key: str

    def call(self, command):
        async def ask():
            async with await Stranger.connect(int(self.address.rpartition(":")[2])) as session:
                assert await session.hello(self.key) is None
                return await session.ask(command)

        if isinstance(reply := asyncio.run(ask()), Refusal):
            raise as_exception(reply)
        return reply


@pytest.fixture(params=["leader", "follower"])
def site(nodes, request):
    """A client for each key, connected to one node."""
    ports = nodes[request.param]
    with ExitStack() as stack:
        enter = stack.enter_context
        clients = {key: AtNode(ports["broker"], key) for key in KEYS}
        clients["boss"] = enter(taskq.Client(f"taskq://boss@{ports['broker']}"))
        rest = enter(httpx.Client(base_url=f"http://{ports['rest']}", timeout=60))
        shop = carts(enter(taskq.App(f"taskq://producer@{ports['broker']}", queue="ours.shop")))
        yield SimpleNamespace(**clients, rest=rest, shop=shop, ports=ports)


def code_of(client, command):
    """Why a command, or its only member, is refused; empty if it is not."""
    try:
        ((accepted, fields),) = getattr(client.call(command), "answers", [(True, None)])
    except taskq.RequestRefused as error:
        return error.code
    return "" if accepted else fields[0]


def new(queue="ours.idle", task_id=None, name="", **terms):
    return NewTask(task_id, queue, name, terms={"unique": uuid4().hex, **terms})


def lease(site, tenant):
    run = Run(site.rest, queue=f"{tenant}.{uuid4().hex}")
    return UUID(run.id).bytes, run.token


def test_a_limited_key_reaches_only_its_own_tasks(site):
    ours, theirs = lease(site, "ours"), lease(site, "theirs")
    for (task_id, token), expected in ((ours, ""), (theirs, "NOT_FOUND")):
        site.boss.call(Deliver("added", "known", task_id=task_id))
        write = ValueWrite(task_id, token, 1, values=[NewValue("stage", b"1")])
        for client, command in (
            (site.producer, Deliver("added", "new", task_id=task_id)),
            (site.producer, ReadAnswer(task_id, "added", "known", wait_ms=20)),
            (site.producer, ReadValues(task_id, wait_ms=20, reveal=True)),
            (site.worker, WriteValues([write])),
            (site.worker, DeliverFromRun(*ours, "added", "to", task_id=task_id)),
            (site.worker, DeliverFromRun(task_id, token, "added", "from", start=new())),
        ):
            assert code_of(client, command) == expected, command
    assert site.boss.call(ReadValues(theirs[0])).values == []
    assert site.boss.steps.read(UUID(bytes=theirs[0])).count == 1


def test_a_wait_does_not_tell_that_another_tenant_has_a_task(site):
    theirs = site.other.call(Deliver("added", "key", start=new("theirs.idle"))).task_id
    for question in (ReadAnswer(theirs, "added", "key"), ReadValues(theirs)):
        with pytest.raises(taskq.NotFound):
            site.producer.call(question._replace(wait_ms=60_000))


def test_a_start_is_checked_as_a_submit_is(site):
    for name in ("ours.limit", "theirs.limit"):
        site.boss.limits.put(name, concurrency=1)
    theirs = site.other.call(Deliver("added", "key", start=new("theirs.idle"))).task_id
    for client, command in (
        (site.producer, Deliver("added", "key")),
        (site.worker, DeliverFromRun(*lease(site, "ours"), "added", "key")),
    ):
        for start, expected in (
            (new(limits="ours.limit"), ""),
            (new(limits="theirs.limit"), "PERMISSION_DENIED"),
            (new("theirs.idle"), "PERMISSION_DENIED"),
            (new(task_id=keyed_id("theirs.idle", bytes(16))), "PERMISSION_DENIED"),
            (new(task_id=theirs), "ALREADY_EXISTS"),
            (new(notify=f"http://{site.ports['rest']}/hook"), "INVALID_REQUEST"),
        ):
            assert code_of(client, command._replace(start=start)) == expected, start
        graph = client.call(command._replace(start=new(name=GRAPH_NAME))).task_id
        assert site.boss.status(UUID(bytes=graph)).headers[SCOPE_HEADER] == "ours.*"


def test_a_worker_key_is_enough_to_start_ask_and_set_values(site):
    buyer = site.shop.buyer.submit(uuid4().hex, 2)
    assert (buyer.result(timeout=30), stage.get(buyer)) == (3, "buying")
    with pytest.raises(taskq.TaskFailed, match="limited to the queues"):
        site.shop.buyer.submit(uuid4().hex, 2, "theirs.shop").result(timeout=30)


def test_a_viewer_gets_neither_hidden_values_nor_answers(site):
    cart = site.shop.cart.options(hide_args=True).submit(uuid4().hex)
    assert (added.ask(cart, 4, key="key", timeout=30), stage.get(cart)) == (4, "open")
    local = ReadValues(cart.id.bytes, "stage", stale=True)  # a follower applies a little later
    until(lambda: not code_of(site.producer, local) and site.producer.call(local).values)
    for key in ("viewer", "onlooker"):
        viewer = getattr(site, key)
        for how in ({}, {"wait_ms": 20}, {"stale": True}):
            page = viewer.call(ReadValues(cart.id.bytes, "stage", reveal=True, **how))
            assert (page.hidden, page.values[0].value) == (True, None)
        assert code_of(viewer, ReadAnswer(cart.id.bytes, "added", "key")) == "PERMISSION_DENIED"
        assert {step.value for step in viewer.call(ReadSteps(cart.id.bytes)).steps} == {None}
        shown = site.rest.get(f"/v1/tasks/{cart.id}/values?reveal=true", headers=bearer(key))
        assert [one["value"] for one in shown.json()["values"]] == [None, None]


def test_rest_starts_and_asks(site):
    def send(headers=None, **body):
        return site.rest.post("/v1/signals/added", json=body, headers=headers)

    site.rest.headers.update(bearer("producer"))
    start = {"queue": "ours.shop", "name": "cart", "args": ["a" * 200_000], "unique": uuid4().hex}
    start["headers"] = {"value": "a header, and no content"}
    once = {"Idempotency-Key": "click", "traceparent": TRACE}
    site.boss.create_queue("ours.shop")
    site.boss.pause_queue("ours.shop")
    early = send(once, start=start, value=4, wait=0)
    site.boss.resume_queue("ours.shop")
    cart = early.json()["task_id"]
    assert (early.status_code, site.boss.status(cart).headers["traceparent"]) == (202, TRACE)
    assert site.rest.get(early.headers["location"] + "&wait=30").json()["value"] == 4
    assert send(once, start=start, value=4).json() == {"task_id": cart, "known": True}
    assert send(task_id=cart, value=30, wait=30).json()["value"] == 34
    for value, why in ((0, "without answering"), ("tea", "cannot decode")):
        problem = send(start=start, value=value, wait=30).json()
        assert (problem["status"], problem["type"]) == (409, "NOT_ANSWERED")
        assert why in problem["detail"]
    for refused, said in (
        (send(), "task_id and start"),
        (send(start=True), "start: must be an object"),
        (send(start={}), "start.queue: is required"),
        (send(start={"queue": "ours.shop"}), "needs a unique key"),
        (send(once, task_id=cart, key="a"), "Idempotency-Key"),
    ):
        assert (refused.status_code, said in refused.text) == (400, True), refused.text


def test_a_rest_worker_sets_values_and_a_reader_waits_for_them(site):
    run, boss = Run(site.rest), bearer("boss")
    run.write(values=[{"name": "stage", "value": None}])
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(site.rest.get, f"{run.path}/values?version=1&wait=30", headers=boss)
        run.write("output, in the same sequence")
        run.write(values=[{"name": "stage", "value": (value := {"a": [1] * 20_000})}])
    assert waiting.result().json()["values"] == [{"name": "stage", "version": 2, "value": value}]
    largest = "a" * (3 * 2**20 - len('""'))
    run.write(values=[{"name": "stage", "value": largest}])
    assert site.rest.get(f"{run.path}/values", headers=boss).json()["omitted"] == ["stage"]
    named = site.rest.get(f"{run.path}/values?name=stage", headers=boss)
    assert named.json()["values"][0]["value"] == largest
    body = {"sequence": 5, "values": [{"name": "stage", "value": largest + "a"}]}
    large = site.rest.post(f"/v1/claims/{run.claim}/write", json=body, headers=boss)
    assert large.status_code == 413


def test_grpc_starts_asks_and_reads_values(site, tmp_path):
    pb, stubs = generate(tmp_path / "generated")
    how = {"metadata": [*{"authorization": "Bearer producer", "traceparent": TRACE}.items()]}
    terms = {"unique": uuid4().hex}
    start = pb.NewTask(queue="ours.shop", name="cart", payload=b'{"args":["a"]}', terms=terms)
    with grpc.insecure_channel(site.ports["grpc"]) as channel:
        stub = stubs.TaskqStub(channel)
        cart = stub.Deliver(pb.DeliverRequest(name="added", value=b"4", start=start), **how).task_id
        signal = {"task_id": cart, "name": "added"}
        with pytest.raises(grpc.RpcError, match="key"):
            stub.Deliver(pb.DeliverRequest(**signal, ask=True), **how)
        stub.Deliver(pb.DeliverRequest(**signal, key="a", value=b"30", ask=True), **how)
        answer = stub.ReadAnswer(pb.ReadAnswerRequest(**signal, key="a", wait_ms=30_000), **how)
        page = stub.ReadValues(pb.ReadValuesRequest(task_id=cart, name="prices"), **how)
    assert (answer.value, page.values[0].value) == (b"34", b"[4,30]")
    assert site.boss.status(cart).headers["traceparent"] == TRACE
