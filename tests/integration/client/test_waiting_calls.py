"""Calls that are under way follow a new leader, whatever their own node says or does."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from taskq import AsyncClient
from taskq import commands as c
from taskq.client.network import connection, leader_search, liveness
from tests.integration.client.scripted_node import ScriptedNode, Silent
from tests.integration.client.test_leader import group, silent
from tests.waiting import until_async

TASK_ID = bytes(16)
# Far beyond the time limit of a test: a call ends only if it is sent to the other node.
WAIT_MS = 300_000
READ = c.QueryStatus(TASK_ID, WAIT_MS)
CLAIM = c.ClaimTask(bytes(16), 1, 1, ["q"], 1, WAIT_MS)
SUBMIT = c.SubmitTask(TASK_ID, "q")

Nodes = tuple[ScriptedNode, ScriptedNode]


def holds_calls(command: Any) -> Silent | None:
    """The script of a node that is cut off from the others: it answers only pings."""
    return None if isinstance(command, c.Ping) else Silent()


@pytest.fixture
async def nodes(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Nodes]:
    """The leader, which holds all calls, and its successor. No idle connection gets a ping."""
    monkeypatch.setattr(leader_search, "WATCH_SECONDS", 0.02)
    monkeypatch.setattr(leader_search, "MOVE_SECONDS", 0.01)
    monkeypatch.setattr(connection, "HAND_OVER_SECONDS", connection.HAND_OVER_SECONDS / 10)
    for name in ("PROBE_SECONDS", "SUSPECT_SECONDS", "FAST_TICK_SECONDS"):
        monkeypatch.setattr(liveness, name, getattr(liveness, name) / 10)
    hello = {"idle_timeout_ms": 3_600_000, "requests_in_flight_max": 5}
    async with ScriptedNode("old", **hello) as old, ScriptedNode("new", **hello) as new:
        group(old, new, leader=old)
        old.tasks[TASK_ID] = SUBMIT
        old.script = holds_calls
        yield old, new


def announce_successor(old: ScriptedNode) -> None:
    old.hello.update(leader="new", term=2)
    old.announce()


def step_down(old: ScriptedNode) -> None:
    old.hello["leader"] = ""


def hang(old: ScriptedNode) -> None:
    old.script = silent


@pytest.mark.parametrize("command", [READ, CLAIM], ids=["read", "claim"])
@pytest.mark.parametrize("fault", [announce_successor, step_down, hang])
async def test_a_waiting_call_goes_to_the_new_leader(nodes: Nodes, fault, command):
    old, new = nodes
    async with AsyncClient(old.url, timeout=600) as client:
        answer = client.send(command)
        await until_async(lambda: old.count(type(command)))
        new.hello.update(leader="new", term=2)
        fault(old)
        await answer
    (repeat,) = [sent for sent in new.received if type(sent) is type(command)]
    assert repeat._replace(wait_ms=WAIT_MS) == command


async def test_reads_on_further_connections_go_there_too(nodes: Nodes):
    old, new = nodes
    async with AsyncClient(old.url, timeout=600) as client:
        answers = [client.send(READ) for _ in range(6)]
        await until_async(lambda: old.count(c.QueryStatus) == 6)
        assert len(old.peers) > 1
        new.hello.update(leader="new", term=2)
        step_down(old)
        await asyncio.gather(*answers)


@pytest.mark.parametrize("fault", [step_down, hang])
async def test_a_command_stays_at_a_former_node_until_that_is_cut_off(nodes: Nodes, fault):
    old, new = nodes
    async with AsyncClient(old.url, timeout=600) as client:
        answer = client.send(SUBMIT)
        await until_async(lambda: old.count(c.SubmitTask))
        new.hello.update(leader="new", term=2)
        announce_successor(old)
        await until_async(lambda: new.peers and old.count(c.Ping) >= 4)
        assert not new.count(c.SubmitTask), "the node forwards it, and may answer any moment"
        new.hello["term"] = 3
        new.announce()
        fault(old)
        await answer
    assert new.count(c.SubmitTask) == 1
