"""A busy blocking client sends in the caller's thread, and leaves all trouble to its link."""

import os
import signal
import ssl
import threading
import time

import pytest

import taskq
from taskq import commands as c
from taskq.client.network import direct
from taskq.client.runtime.loop_thread import LoopThread, loop_thread
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.results import TaskState
from tests.integration.client.scripted_node import Drop, Raw, Silent, ThreadedNode
from tests.integration.tls.files import Files
from tests.waiting import until


@pytest.fixture(autouse=True)
def _soon_busy(monkeypatch):
    monkeypatch.setattr(direct, "BUSY_COUNT", 1)
    monkeypatch.setattr(direct, "REOPEN_SECONDS", 0.05)
    monkeypatch.setattr(direct, "ANSWER_SECONDS", 30.0)
    monkeypatch.setattr(direct, "IDLE_SECONDS", 30.0)


@pytest.fixture
def threaded():
    threaded = ThreadedNode()
    yield threaded
    threaded.stop()


@pytest.fixture
def node(threaded):
    return threaded.node


@pytest.fixture
def client(node):
    with taskq.Client(node.url) as client:
        make_busy(client)
        node.tasks.clear()
        node.received.clear()
        yield client


def make_busy(client):
    client.ping()
    while client.core.channel._link.direct._socket is None:
        client.submit("q")
    with client.core.channel._link.direct._lock:
        pass


def first_submit_gets(node, action):
    actions = [action]
    node.script = lambda one: actions.pop() if actions and type(one) is c.SubmitTask else None


@pytest.mark.parametrize("has_tls", [False, True])
def test_a_submit_and_its_result_do_not_need_the_loop(has_tls, tmp_path, monkeypatch):
    files, tls = Files(tmp_path), None
    if has_tls:
        tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        tls.load_cert_chain(*files.node("n1", "127.0.0.1"))
    threaded = ThreadedNode(tls)
    node = threaded.node
    url = f"taskqs://key@{node.address}?ca_file={files.ca}" if has_tls else node.url
    try:
        with taskq.Client(url) as client, monkeypatch.context() as patch:
            make_busy(client)
            patch.setattr(LoopThread, "run", None)
            handle = client.submit("q")
            node.ended[handle.id.bytes] = TaskState.COMPLETED
            node.results[handle.id.bytes] = result = os.urandom(200_000)
            assert handle.result() == result
        first, second = node.hellos[:2]
        assert second == first._replace(client=c.SPARE_PREFIX + first.client)
        until(lambda: not node.peers)
    finally:
        threaded.stop()


@pytest.mark.parametrize(
    "action",
    [
        Drop(carried_out=True),
        Drop(carried_out=False),
        Silent(),
        Raw(b"\xff" * 64),
        refuse(ErrorCode.NO_LEADER, "there is no leader"),
        Refusal(ErrorCode.NO_LEADER.value, "the leader has changed", 0, True),
    ],
)
def test_the_link_repeats_what_got_no_answer(client, node, action, monkeypatch):
    if type(action) is Silent:
        monkeypatch.setattr(direct, "ANSWER_SECONDS", 0.01)
    first_submit_gets(node, action)
    handle = client.submit("q")
    until(lambda: node.count(c.SubmitTask) == 2)
    assert list(node.tasks) == [handle.id.bytes]


def test_a_refusal_is_final_unless_an_attempt_was_lost(client, node):
    full = refuse(ErrorCode.QUEUE_FULL, "the queue is full")
    first_submit_gets(node, full)
    with pytest.raises(taskq.QueueFull):
        client.submit("q")
    assert node.count(c.SubmitTask) == 1

    first_submit_gets(node, full)
    assert client.submit("q", retry_full=True).id.bytes in node.tasks

    actions = [full, Drop(carried_out=True)]
    node.script = lambda one: actions.pop() if type(one) is c.SubmitTask else None
    with pytest.raises(taskq.OutcomeUnknown):
        client.submit("q")


def test_nothing_is_sent_to_a_node_that_has_gone(client, threaded):
    threaded.run(threaded.node.stop())
    until(lambda: not client.core.channel.connected)
    answer = client.core.channel.ask_directly(c.SubmitTask(b"i" * 16, "q"), 30)
    assert answer is direct.Miss.NOT_SENT


def test_a_close_in_the_middle_of_a_call_leaves_its_outcome_unknown(client, node):
    def close_and_drop(_):
        client.close()
        return Drop(carried_out=True)

    node.script = close_and_drop
    with pytest.raises(taskq.OutcomeUnknown):
        client.submit("q")


def test_a_large_payload_and_a_long_wait_go_through_the_loop(client, node):
    handle = client.submit("q", bytes(100_000))
    assert node.count(c.SubmitTask) == 1

    def end_at_the_second_question(_):
        if node.count(c.QueryStatus) == 2:
            node.ended[handle.id.bytes] = TaskState.COMPLETED

    node.script = end_at_the_second_question
    assert handle.result() is None


def test_an_idle_client_has_one_connection_again(node, monkeypatch):
    monkeypatch.setattr(direct, "IDLE_SECONDS", 0.05)
    with taskq.Client(node.url) as client:
        make_busy(client)
        until(lambda: len(node.peers) == 1)
        assert client.core.channel.connected


def test_a_call_on_the_loop_itself_is_still_an_error(client):
    async def submit():
        client.submit("q")

    with pytest.raises(RuntimeError, match="own event loop"):
        loop_thread().run(submit())


@pytest.mark.parametrize("error", [KeyboardInterrupt, TimeoutError])
def test_the_exception_of_a_signal_handler_reaches_the_caller(client, node, error):
    def handle(*_):
        raise error("mine")

    def interrupt(_, caller=threading.get_ident()):  # noqa: B008
        node.script = lambda _: None
        time.sleep(0.01)  # until the caller waits
        signal.pthread_kill(caller, signal.SIGUSR1)
        return Silent()

    before = signal.signal(signal.SIGUSR1, handle)
    node.script = interrupt
    try:
        with pytest.raises(error, match="mine"):
            client.submit("q")
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert client.submit("q").id.bytes in node.tasks


def test_an_import_of_gevent_without_a_patch_leaves_it_on():
    import gevent.monkey  # noqa: F401  # as Sentry does

    assert direct._is_possible()
