"""Host names: silent addresses beside others, invalid names, programs that end."""

import asyncio
import socket
import ssl
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import uvloop

from taskq import AsyncClient, ConnectionFailed
from taskq.errors import ErrorCode, Refusal
from tests.integration.black_hole import black_hole
from tests.integration.client.scripted_node import ScriptedNode, Silent
from tests.integration.tls.files import Files
from tests.nodes import serving_node
from tests.waiting import until_async

SILENT = "127.0.0.2"


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> dict[str, list[str]]:
    """Host name -> its addresses, for this process."""
    known: dict[str, list[str]] = {}
    asked = socket.getaddrinfo

    def getaddrinfo(host: Any, port: Any, *args: Any, **kwargs: Any) -> Any:
        if host not in known:
            return asked(host, port, *args, **kwargs)
        return [
            (socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, port)) for address in known[host]
        ]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    return known


@pytest.mark.parametrize("tls", [False, True])
@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_a_silent_address_of_a_name_is_passed_over(
    names: dict[str, list[str]],
    new_loop: Callable[[], asyncio.AbstractEventLoop],
    tls: bool,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With TLS the certificate is for the name."""
    # The first round of dialling must succeed: the call would not outlast it.
    monkeypatch.setattr("taskq.client.network.dial.CONNECT_SECONDS", 10.0)
    files = Files(tmp_path)

    async def submit() -> None:
        node = ScriptedNode()
        if tls:
            node.tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            node.tls.load_cert_chain(*files.node("n1", "queue.test"))
        async with node:
            names["queue.test"] = [SILENT, node.host]
            url = f"taskq://queue.test:{node.port}"
            if tls:
                url = f"taskqs://queue.test:{node.port}?ca_file={files.ca}"
            with black_hole(SILENT, node.port):
                async with AsyncClient(url, timeout=5) as client:
                    await client.submit("q")
                assert len(node.tasks) == 1

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(submit())


async def test_the_other_node_behind_a_name_takes_over(names: dict[str, list[str]]) -> None:
    """One name for all nodes, as of a headless service."""
    async with ScriptedNode("a") as a:
        b = ScriptedNode("b", a.port)
        b.host = "127.0.0.3"
        b.tasks = a.tasks
        await b.start()
        names["queue.test"] = [a.host, b.host]
        members = [["a", f"{a.host}:{a.port}"], ["b", f"{b.host}:{b.port}"]]
        a.hello.update(members=members)
        b.hello.update(members=members)
        async with AsyncClient(f"taskq://queue.test:{a.port}", timeout=5) as client:
            await client.submit("q")
            a.drop_all()
            await until_async(lambda: not a.peers)
            await client.submit("q")
            assert b.connection_count == 1, "the node that hung up was asked first"
        await b.stop()


@pytest.mark.parametrize("host", ["a..b", "x" * 64 + ".test", "\udc80.test"])
async def test_a_name_that_is_none_is_said_and_passed_over(host: str) -> None:
    async with ScriptedNode() as node:
        async with AsyncClient(f"taskq://{host}:1,{node.address}", timeout=5) as client:
            await client.submit("q")
        async with AsyncClient(f"taskq://{host}:1", timeout=0.5) as client:
            with pytest.raises(ConnectionFailed, match="is not a valid host name"):
                await client.submit("q")


@pytest.mark.slow
async def test_a_look_up_that_hangs_is_one_thread(names: dict[str, list[str]], monkeypatch) -> None:
    answer = threading.Event()
    asked: list[str] = []

    def getaddrinfo(host: str, *_: Any, **__: Any) -> Any:
        asked.append(host)
        answer.wait(10)
        raise socket.gaierror(socket.EAI_AGAIN, "try again")

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    async with AsyncClient("taskq://queue.test", timeout=2.5) as client:
        with pytest.raises(ConnectionFailed, match="no answer within 1 s"):
            await client.submit("q")
    assert asked == ["queue.test"]
    answer.set()


BEGINNING = """
import atexit, asyncio, sys, threading, time, taskq
URL = sys.argv[1]

def submit(client=None):
    client = client or taskq.Client(URL, timeout=5)
    print(client.submit("q").id)

async def submit_async():
    async with taskq.AsyncClient(URL, timeout=5) as client:
        print((await client.submit("q")).id)
"""
# Python 3.12 and later start no thread at that time.
NO_THREADS = """
def refuse(thread):
    raise RuntimeError("can't create new thread at interpreter shutdown")
def late():
    threading.Thread.start = refuse
"""
PROGRAMS = {
    "a thread works on": """
def work():
    threading.main_thread().join()
    submit()
threading.Thread(target=work).start()
""",
    "a thread works on with asyncio": """
def work():
    threading.main_thread().join()
    asyncio.run(submit_async())
threading.Thread(target=work).start()
""",
    "atexit": """
atexit.register(submit)
""",
    "atexit, connected before": """
client = taskq.Client(URL, timeout=5)
client.ping()
atexit.register(submit, client)
""",
    "atexit without threads": f"""{NO_THREADS}
atexit.register(submit)
atexit.register(late)
""",
    "atexit without threads, used before": f"""{NO_THREADS}
client = taskq.Client(URL, timeout=5)
try:
    taskq.Client("taskq://127.0.0.1:1", timeout=0.01).ping()
except taskq.ConnectionFailed:
    pass
atexit.register(submit, client)
atexit.register(late)
""",
}


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with serving_node(tmp_path_factory.mktemp("node")) as node:
        yield node.port


def run(program: str, port: int) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", BEGINNING + program, f"taskq://localhost:{port}"],
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )


@pytest.mark.parametrize("program", PROGRAMS.values(), ids=PROGRAMS)
@pytest.mark.slow
def test_a_program_whose_main_thread_has_returned(port: int, program: str) -> None:
    ended = run(program, port)
    assert len(ended.stdout.strip()) == 36, f"{ended.stdout}{ended.stderr}"
    assert ended.stderr == ""


@pytest.mark.lengthy
def test_a_call_while_python_takes_itself_apart_is_refused(port: int) -> None:
    program = """
class Late:
    def __init__(self):
        self.client = taskq.Client(URL)
        self.client.ping()
    def __del__(self, print=print):
        try:
            self.client.ping()
        except RuntimeError as error:
            print(error)
late = Late()
"""
    ended = run(program, port)
    assert "Python is shutting down" in ended.stdout, ended.stderr


async def test_a_balancer_is_tried_again_while_old_addresses_are_silent(
    names: dict[str, list[str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A round that waits for the member would outlast the call."""
    monkeypatch.setattr("taskq.client.network.dial.CONNECT_SECONDS", 600.0)
    monkeypatch.setattr("taskq.client.network.dial.CONNECT_SECONDS_MAX", 600.0)
    monkeypatch.setattr("taskq.client.network.dial.REDIAL_SECONDS", 0.02)
    async with ScriptedNode() as node:
        node.hello["members"] = [("n1", f"n1.test:{node.port}")]
        names.update({"any.test": [node.host], "n1.test": [SILENT]})
        async with AsyncClient(f"taskq://any.test:{node.port}", timeout=20) as client:
            await client.submit("q")
            with black_hole(SILENT, node.port):
                names["any.test"] = ["127.0.0.3"]  # refuses
                node.drop_all()
                asyncio.get_running_loop().call_later(0.2, names.update, {"any.test": [node.host]})
                await client.submit("q")
        assert len(node.tasks) == 2


async def test_a_silent_node_is_left_through_the_balancer_that_led_to_it(
    names: dict[str, list[str]],
) -> None:
    """The other member's name has an old address, and the connection would outlast the call."""
    async with ScriptedNode("n1", idle_timeout_ms=3_600_000) as first:
        second = ScriptedNode("n2", first.port)
        second.host = "127.0.0.4"
        members = [(name, f"{name}.test:{first.port}") for name in ("n1", "n2")]
        first.hello["members"] = second.hello["members"] = members
        names.update({"any.test": [first.host], "n1.test": [first.host], "n2.test": ["127.0.0.3"]})
        async with second, AsyncClient(f"taskq://any.test:{first.port}", timeout=5) as client:
            await client.submit("q")
            first.script = lambda command: Silent()
            names["any.test"] = [second.host]
            await client.submit("q")
        assert len(second.tasks) == 1


@pytest.mark.parametrize("refuses", [False, True])
async def test_another_cluster_at_a_members_old_address_is_passed_over(
    names: dict[str, list[str]], monkeypatch: pytest.MonkeyPatch, refuses: bool
) -> None:
    monkeypatch.setattr("taskq.client.network.known_cluster.LOYAL_SECONDS", 0.0)
    async with ScriptedNode(cluster_id="ours") as node, ScriptedNode(cluster_id="other") as other:
        if refuses:
            other.greeting = Refusal(ErrorCode.PERMISSION_DENIED.value, "unknown key", 0)
        node.hello["members"] = [("n1", node.address), ("n2", f"n2.test:{other.port}")]
        names["n2.test"] = [other.host]
        async with AsyncClient(node.url) as client:
            await client.submit("q")
            await node.stop()
            submit = asyncio.ensure_future(client.submit("q"))
            await until_async(lambda: other.connection_count > 1 or submit.done())
            await node.start()
            await submit
        assert (len(node.tasks), len(other.tasks)) == (2, 0)
