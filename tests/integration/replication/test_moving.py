"""Nodes move, and the name server does not know where to (A13)."""

import asyncio
import contextlib
import itertools
import socket
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from cluster.replication.peers.names import Place, look_up
from cluster.replication.peers.timings import Timings
from cluster.replication.peers.trust import trust_certificates, trust_secret
from taskq.client.network.names import is_number
from tests.integration.black_hole import black_hole
from tests.integration.replication.test_peers import HOST, SECRET, Authority, End, soon

BRISK = Timings(redial_secs_min=0.005, redial_secs_max=0.02)
OTHER_SECRET = trust_secret("the secret of another cluster")


class Town:
    """Nodes that know each other by name, and a name server that only knows what it is told."""

    def __init__(self) -> None:
        self.answers: dict[str, Callable[[], tuple[str, int]]] = {}
        self.ends: list[End] = []
        self.host = HOST
        self.hangs = False

    async def resolve(self, host: str, port: int) -> list[Place]:
        if is_number(host):
            return await look_up(host, port)
        if self.hangs:
            await asyncio.Event().wait()
        if host not in self.answers:
            raise socket.gaierror(socket.EAI_NONAME, "no such name")
        return await look_up(*self.answers[host]())

    def publish(self, name: str, port: int, host: str = "") -> None:
        self.answers[f"{name}.test"] = lambda: (host or self.host, port)

    async def start(self, node_id: str, *trust: Any, peers: str = "abc", **options: Any) -> End:
        end = End(node_id, *trust, **{"timings": BRISK, "resolver": self.resolve, **options})
        self.ends.append(end)
        end.network.set_peers({one: f"{one}.test:1" for one in peers})
        end.port = await end.network.start(self.host, 0)
        return end

    async def found(self, names: str = "abc", **options: Any) -> list[End]:
        ends = [await self.start(name, peers=names, **options) for name in names]
        for end in ends:
            self.publish(end.node_id, end.port)
        await joined(*ends)
        return ends

    async def stop(self, *ends: End) -> None:
        for end in ends:
            self.ends.remove(end)
        await asyncio.gather(*(end.network.stop() for end in ends))
        assert [end.failures for end in ends if end.failures] == []


@pytest.fixture
async def town() -> AsyncIterator[Town]:
    made = Town()
    yield made
    await made.stop(*made.ends)


async def joined(*ends: End) -> None:
    """Each of these processes gets a message of each other one."""
    mark = str(id(ends)).encode()
    for end in ends:
        end.messages.clear()

    def arrived(sender: End, receiver: End) -> bool:
        sender.network.send(receiver.node_id, mark)
        return (sender.node_id, mark) in receiver.messages

    await soon(
        lambda: min([arrived(*two) for two in itertools.permutations(ends, 2)]), within_secs=20
    )


def alarms(lines: list[Any]) -> list[Any]:
    """Warnings, except the true one that a member is away, which a busy machine may cause."""
    loud = [one for one in lines if one["log_level"] != "info"]
    return [one for one in loud if one["event"] != "a member is still unreachable"]


@pytest.mark.parametrize(
    "answer", ["old", "silent", "none", "hangs", "member", "itself", "cluster", "other secret"]
)
async def test_a_node_is_found_whatever_its_name_leads_to(town: Town, answer: str) -> None:
    a, b, c = await town.found()
    with capture_logs() as lines, contextlib.ExitStack() as holes:
        await town.stop(c)
        if answer == "silent":
            holes.enter_context(black_hole(HOST, c.port))
        elif answer == "none":
            del town.answers["c.test"]
        elif answer in ("member", "itself"):
            town.publish("c", (b if answer == "member" else a).port)
        elif answer != "old":
            trust = SECRET if answer == "cluster" else OTHER_SECRET
            stranger = await town.start("c", trust, peers="", cluster_id="c2")
            town.publish("c", stranger.port)
        before = a.network.counts["unreachable"]
        await soon(lambda: answer == "silent" or a.network.counts["unreachable"] > before + 3)
        if answer == "hangs":
            town.hangs = True
        others = Town()  # the name server of the new process knows the others
        others.answers, others.ends = town.answers, town.ends
        await joined(a, b, await others.start("c"))
    assert alarms(lines) == []


async def test_a_stranger_that_stays_at_a_name_is_reported(town: Town) -> None:
    town.publish("b", (await town.start("b", peers="", cluster_id="c2")).port)
    with capture_logs() as lines:
        a = await town.start("a", peers="ab", timings=Timings(stale_secs=0.0))
        await soon(lambda: a.network.counts["other_cluster"])
    assert [one["kind"] for one in alarms(lines)] == ["other_cluster"]


@pytest.mark.parametrize("host", [HOST, "::1"])
async def test_two_nodes_that_moved_learn_of_each_other_from_the_third(
    town: Town, host: str
) -> None:
    town.host = host
    a, b, c = await town.found()
    await town.stop(b, c)
    await joined(a, await town.start("b"), await town.start("c"))


async def test_a_node_that_tells_nothing_is_found_where_it_connects_from(
    town: Town, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That is how a node learns that a member of version 0.2.0 is too old."""
    monkeypatch.setattr("cluster.replication.peers.network.FORMAT_OF_PLACES", 99)
    a, b = await town.start("a", peers=""), await town.start("b", peers="")
    a.network.set_peers({"b": f"b.test:{b.port}"})
    b.network.set_peers({"a": f"{HOST}:{a.port}"})
    await joined(a, b)


async def test_a_node_that_restarts_needs_no_name_server(town: Town, tmp_path: Path) -> None:
    a, b = await town.start("a", peers="ab"), await town.start("b", file=tmp_path / "kept")
    town.publish("b", b.port)
    await joined(a, b)
    town.hangs = True
    await town.stop(b)
    await joined(a, await town.start("b", file=tmp_path / "kept"))


async def test_nodes_that_took_each_others_addresses_find_each_other(town: Town) -> None:
    a, b, c = ends = [await town.start(name) for name in "abc"]
    for name, end in zip("bca", ends, strict=True):
        town.publish(name, end.port)
    await joined(a, b, c)


@pytest.mark.parametrize("tls", [False, True])
async def test_all_nodes_are_found_through_an_address_that_leads_to_any(
    town: Town, tls: bool, tmp_path: Path
) -> None:
    """No name is known, as at a founding. With TLS, a node with the certificate of another one is
    among them, and is not taken."""
    ca = Authority(tmp_path, "ca")

    async def start(node_id: str, named: str, **options: Any) -> End:
        trust = trust_certificates(*ca.issue(named), ca.file) if tls else SECRET
        return await town.start(node_id, trust, cluster_id="", **options)

    with capture_logs() as lines:
        ends = [await start(name, name, discovery="any.test:1") for name in "abc"]
        turns = itertools.cycle([(HOST, end.port) for end in ends])
        town.answers["any.test"] = lambda: next(turns)
        await joined(*ends)
    assert alarms(lines) == []
    if tls:
        await town.stop(ends[2])
        liar = await start("c", "x", peers="")
        town.answers["any.test"] = lambda: (HOST, liar.port)
        await soon(lambda: ends[0].network.counts["wrong_certificate"])
        assert "c" not in ends[0].network.connected()


async def test_an_address_that_has_to_be_proved_is_not_guessed(town: Town) -> None:
    a, b = await town.start("a", peers="ab"), await town.start("b", peers="ab")
    town.publish("a", a.port)
    await joined(a, b)
    a.network.set_peers({"b": "b.test:1"}, anew={"b"})
    before = a.network.counts["unreachable"]
    await soon(lambda: a.network.counts["unreachable"] > before + 10)
    assert not a.network.connected()
    town.publish("b", b.port)
    await joined(a, b)


async def test_a_node_with_an_ip_address_is_looked_for_nowhere_else(town: Town) -> None:
    a, b = await town.start("a", peers=""), await town.start("b", peers="")
    a.network.set_peers({"b": f"{HOST}:1"})
    b.network.set_peers({"a": f"{HOST}:{a.port}"})
    await soon(lambda: a.network.heard_from() and a.network.counts["unreachable"] > 15)
    assert not a.network.connected()


async def test_the_connection_stays_when_the_name_catches_up(town: Town) -> None:
    a, b = await town.start("a", peers="ab"), await town.start("b", peers="ab")
    town.publish("a", a.port)
    await joined(a, b)
    events = [*a.events], [*b.events]
    town.publish("b", b.port)
    await soon(lambda: a.network._diallers["b"].dialled == "b.test:1")
    await joined(a, b)
    assert (a.events, b.events) == events


async def test_a_copy_is_not_taken_for_a_node_that_has_moved(town: Town) -> None:
    a, b = await town.found("ab")
    any_node = {"peers": "ab", "discovery": "any.test:1"}
    await town.stop(a)
    a = await town.start("a", **any_node)
    town.publish("a", a.port)
    await joined(a, b)
    copy = await town.start("b", **any_node)
    town.publish("any", copy.port)
    await soon(lambda: b.network.send("a", b"alive") and a.network.counts["twice"])
    await town.stop(b)
    before = a.network.counts["unreachable"]
    await soon(lambda: a.network.counts["unreachable"] > before + 15)
    assert not a.network.connected()
    await joined(a, await town.start("b", peers="ab"))
    assert copy.messages == []


async def test_the_node_at_the_name_takes_its_place_back(town: Town) -> None:
    """The copy came while the node was down, and looked like the node at a new address."""
    a, b = await town.found("ab")
    await town.stop(b)
    copy = await town.start("b", peers="ab")
    await joined(a, copy)
    b = await town.start("b", peers="ab")
    town.publish("b", b.port)
    await joined(a, b)
    await soon(lambda: copy.network.counts["copy"])
    await joined(a, b)


async def test_a_connection_to_a_process_that_was_replaced_is_given_up(
    town: Town, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The old process falls silent and closes nothing, as if its machine had lost its power."""
    monkeypatch.setattr("cluster.replication.peers.copies.LIVELY_SECS", 0.0)
    monkeypatch.setattr("cluster.replication.peers.network.SUCCESSION_SECS", 0.0)
    a, b = await town.found("ab")
    b.network._diallers["a"].stop()
    del town.answers["b.test"]
    for accepting in b.network._listener._accepting:
        accepting.cancel()
    await joined(a, await town.start("b", peers="ab"))
