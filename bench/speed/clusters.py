"""The parts that load a cluster fully: `aged`, `many-queues`, and the batches of large tasks."""

import sys
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import mean
from typing import Any

import taskq
from bench.harness.earlier import ROOT, cluster_of
from bench.peers import installed, jetstream, ours, rabbitmq
from bench.peers.comparison import medians_of
from bench.peers.loads import Figures
from bench.peers.system import NODE_COUNT, System, cpu_secs
from bench.report.markdown import Row
from bench.report.speed import FRESH
from bench.speed.client import Client
from bench.speed.nodes import PeakMemory, rest
from bench.speed.plan import Plan
from bench.speed.shapes import BATCHES, SHAPES
from bench.speed.steady import TIMEOUT_SECS
from taskq.limits import MIB

_AGED_WAITING = 80_000
_MANY_WAITING = 1_000_000
# A 32nd of the defaults, which would take too long to reach.
_RETENTION_MIB = 32
_DEDUP_WINDOW_SECS = 18
_AGEING_STEP_SECS = 3


def aged(plan: Plan) -> Row:
    """Measures clusters with a backlog and full retention, fresh ones, and the peers."""
    waiting = plan.scaled(_AGED_WAITING)
    settings = {
        "persistence.retention_max_bytes": plan.scaled(_RETENTION_MIB) * MIB,
        "persistence.dedup_window_secs": _DEDUP_WINDOW_SECS,
    }
    with ExitStack() as stack:
        peers = _start_peers(stack) if plan.has_peers else []
        clients = {name: _start(stack, tree, "aged", settings) for name, tree in plan.trees.items()}
        clients |= {peer.name: Client(stack, ROOT, peer, "aged") for peer in peers}
        for name, client in clients.items():
            _fill(name, client, waiting)
            client.run(f"work {_AGEING_STEP_SECS}")
            while name in plan.trees and not _total(client.system, "removed"):
                client.run(f"work {_AGEING_STEP_SECS}")
            rest(client.system)
            client.run("count")
        turns = {name: partial(_turn, clients[name], "aged", plan.secs) for name in clients}
        for name, tree in plan.trees.items():
            turns[name + FRESH] = partial(_fresh_turn, tree, plan.secs)
        return {
            "waiting": waiting,
            "versions": {peer.name: peer.version for peer in peers},
            "figures": medians_of(turns, plan.rounds),
        }


def many_queues(plan: Plan) -> Row:
    """Measures clusters in which a million tasks with uuid4 ids wait in 1,000 queues."""
    waiting = plan.scaled(_MANY_WAITING)
    settings = {"broker.queue_depth_threshold": 2 * _MANY_WAITING}
    turns = {}
    fill_rates = {}
    with ExitStack() as stack:
        for name, tree in plan.trees.items():
            client = _start(stack, tree, "many-queues", settings)
            fill_rates[name] = _fill(name, client, waiting)
            rest(client.system)
            turns[name] = partial(_turn, client, "many-queues", plan.secs)
        figures = medians_of(turns, plan.rounds)
    return {"waiting": waiting, "fill_rates": fill_rates, "figures": figures}


def large_batches(part: str, plan: Plan) -> Row:
    """Measures the load of `batches` with the large payloads of `BATCHES[part]`."""
    size, flow = BATCHES[part]
    with ExitStack() as stack:
        peers = _start_peers(stack) if plan.has_peers else []
        clients = {name: _start(stack, tree, part, {}) for name, tree in plan.trees.items()}
        clients |= {peer.name: Client(stack, ROOT, peer, part) for peer in peers}
        turns = {name: partial(_batches_turn, clients[name], size, plan.secs) for name in clients}
        return {
            "waiting": flow.backlog_count,
            "versions": {peer.name: peer.version for peer in peers},
            "figures": medians_of(turns, plan.rounds),
        }


def _start(stack: ExitStack, tree: Path, part: str, settings: Mapping[str, Any]) -> Client:
    cluster = stack.enter_context(cluster_of(tree, NODE_COUNT, settings))
    stack.callback(cluster.kill)  # a clean stop would write data that is thrown away
    return Client(stack, tree, ours.system_of(cluster)._replace(address=cluster.url), part)


def _start_peers(stack: ExitStack) -> list[System]:
    home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="taskq-peers-")))
    return [
        rabbitmq.start(stack, home, installed.FOLDER),
        jetstream.start(stack, home, installed.FOLDER, is_synced=True),
    ]


def _fill(name: str, client: Client, count: int) -> int:
    """Fills the backlog, and returns the rate of its submits."""
    print(f"{name}: submitting {count:,} tasks", end="", file=sys.stderr, flush=True)
    rate = round(client.run(f"fill {count}")["rate"])
    print(f", {rate:,}/s", file=sys.stderr)
    return rate


def _fresh_turn(tree: Path, secs: float) -> Figures:
    with ExitStack() as stack:
        return _turn(_start(stack, tree, "aged", {}), "aged", secs)


def _turn(client: Client, part: str, secs: float) -> Figures:
    system = client.system
    warm_up = client.run(f"work {secs / 4}")  # until tables are merged as under a lasting load
    written_before = system.written_sizes()
    nodes_before = system.cpu_secs()
    client_before = cpu_secs([client.caller.pid])
    with PeakMemory(system.pids) as memory:
        figures = client.run(f"work {secs}")
    count = figures.pop("count")
    figures["memory_mib"] = memory.mib
    figures["nodes_us"] = (system.cpu_secs() - nodes_before) * 1e6 / count
    figures["clients_us"] = (cpu_secs([client.caller.pid]) - client_before) * 1e6 / count
    figures |= _written(system, written_before, count * mean(SHAPES[part].sizes))
    if SHAPES[part].has_probe:
        figures["longest_submit_ms"] = max(run["longest_submit_ms"] for run in (warm_up, figures))
    rest(system)
    return figures | client.run("count")


def _batches_turn(client: Client, payload_size: int, secs: float) -> Figures:
    """Counts bytes until the nodes are at rest, so that postponed writes are included."""
    system = client.system
    written_before = system.written_sizes()
    is_taskq = system.name == ours.NAME
    submitted_before = _total(system, "submitted") if is_taskq else 0
    with PeakMemory(system.pids) as memory:
        figures = client.run(f"work {secs}")
    rest(system)
    # The peers keep no total, so their count lacks the submits that were under way at the end.
    count = figures.pop("confirmed")
    if is_taskq:
        count = _total(system, "submitted") - submitted_before
    figures["memory_mib"] = memory.mib
    return figures | _written(system, written_before, count * payload_size)


def _written(system: System, before: list[int], payload_size: float) -> Figures:
    """Returns the bytes written for a byte of payload: by each node, and the highest of them."""
    figures = {}
    for index, size in enumerate(system.written_sizes()):
        figures[f"written_{index + 1}"] = (size - before[index]) / payload_size
    return figures | {"written": max(figures.values())}


def _total(system: System, name: str) -> int:
    with taskq.Client(system.address, timeout=TIMEOUT_SECS) as client:
        return client.stats().totals[name]
