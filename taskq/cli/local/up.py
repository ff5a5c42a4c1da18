"""`taskq up`: runs a broker, or a cluster of several nodes, on this machine until Ctrl-C."""

from __future__ import annotations

import contextlib
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

import click

from taskq.cli import exits
from taskq.cli.command import Command, Failure
from taskq.cli.local.local_cluster import LocalCluster, nodes_in, status_of
from taskq.cli.local.ports import (
    choose_port,
    choose_ports,
    note_overridden,
    other_ports,
)
from taskq.cli.local.process import NodeProcess, require_broker
from taskq.cli.stopping import Interrupted, StopSignals
from taskq.cli.terminal.output import Events
from taskq.client import Client

NODES_MAX = 7
# How often the nodes of a cluster are checked. Seconds.
WATCH_SECS = 0.3
# How long to wait for a leader before the addresses are printed without one. Seconds.
LEADER_SECS = 20.0


def _odd(_: click.Context, option: click.Parameter, count: int) -> int:
    if count % 2 == 0:
        text = f"must be odd: {count} nodes tolerate no more failures than {count - 1}"
        raise click.BadParameter(text, param=option)
    return count


@click.command("up", cls=Command)
@click.option(
    "--nodes",
    "count",
    type=click.IntRange(1, NODES_MAX),
    default=1,
    show_default=True,
    callback=_odd,
    help="Number of nodes. A cluster of 3 tolerates the failure of one.",
)
@click.option(
    "--data",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path("data"),
    show_default=True,
    help="Data folder.",
)
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    help="Port of the first node; the others use the following ports. Default: 6379, or free"
    " ports.",
)
@click.option(
    "--log-level", type=click.Choice(["debug", "info", "warning", "error"]), default="info"
)
@click.option("--json", "as_json", is_flag=True, help="Print each event as a line of JSON.")
@click.pass_context
def up_command(
    ctx: click.Context,
    count: int,
    data: Path,
    port: int | None,
    log_level: str,
    as_json: bool,
) -> None:
    """Start a broker, or a cluster of several nodes, on this machine. Ctrl-C stops it.

    It listens only on 127.0.0.1, and keeps the tasks in the folder --data.
    """
    events = Events(as_json)
    require_broker("up")
    from cluster.unread_streams import unread_streams

    with (
        unread_streams(),
        StopSignals(_closed_terminal()) as stops,
        contextlib.ExitStack() as ends,
    ):
        ends.callback(stops.ignore)
        what = "broker" if count == 1 else "cluster"
        try:
            if count == 1:
                _run_broker(events, stops, ends, data, port, log_level)
            else:
                _run_cluster(events, stops, ends, data, choose_ports(port, count, ends), log_level)
            ctx.exit(exits.FAILED)
        except Interrupted:
            events.aside("stopping", f"\nStopping the {what} ...")


def _closed_terminal() -> Callable[[], bool]:
    """A function that says whether the terminal of this process was closed since now. Only then
    SIGHUP stops the nodes. Otherwise it means that files should be read again, and there are none.
    """
    from cluster.early_signals import has_terminal

    had_terminal = has_terminal()
    return lambda: had_terminal and not has_terminal()


def _scratch(ends: contextlib.ExitStack) -> Path:
    folder = tempfile.TemporaryDirectory(prefix="taskq-up-")
    return Path(ends.enter_context(folder))


def start_broker(
    stops: StopSignals,
    ends: contextlib.ExitStack,
    data: Path | None,
    port: int | None,
    log_level: str,
) -> NodeProcess:
    """Starts a single broker, on the usual ports if they are free. It stops when `ends` ends.
    Without `data` its tasks are removed then."""
    there = None if data is None else nodes_in(data)
    if there is not None:
        raise Failure(f"{data} holds a cluster: taskq up --nodes {there} --data {data}")
    chosen = choose_port(port, ends)
    [monitoring], [rest], [grpc] = other_ports(1, ends)
    note_overridden(data, log_level)
    with stops.held():
        scratch = _scratch(ends)
        broker = NodeProcess(
            data or scratch / "data",
            scratch,
            chosen,
            log_level=log_level,
            monitoring_port=monitoring,
            rest_port=rest,
            grpc_port=grpc,
            remove_scratch=data is None,
        )
        ends.callback(broker.stop)
    return broker


def _run_broker(
    events: Events,
    stops: StopSignals,
    ends: contextlib.ExitStack,
    data: Path,
    port: int | None,
    log_level: str,
) -> None:
    """Runs a broker. Returns if it ends by itself."""
    broker = start_broker(stops, ends, data, port, log_level)
    served = broker.wait_ready()
    metrics = served["monitoring"]
    lines = [
        f"Broker on {served['broker']}, tasks in {data}. Ctrl-C stops it.",
        *([f"Metrics: http://{metrics}/metrics"] if metrics else []),
        *_api_lines([served]),
        f"In another terminal: export TASKQ_URL={broker.url}",
    ]
    with Client(broker.url, name="taskq up") as client:
        leader = wait_for_leader(client, lambda: None)
    nodes = [_node(leader, served["broker"], served)]
    events.answer("ready", "\n".join(lines), **_ready(broker.url, data, leader, nodes))
    code = broker.wait()
    events.aside("ended", f"The broker exited unexpectedly with status {code}.")


def _node(node_id: str, address: str, served: Mapping[str, str]) -> dict[str, Any]:
    """The fields of a node in the event "ready"."""
    metrics, rest = served["monitoring"], served.get("rest")
    return {
        "node_id": node_id,
        "address": address,
        "metrics": f"http://{metrics}/metrics" if metrics else None,
        "rest": f"http://{rest}" if rest else None,
        "grpc": served.get("grpc") or None,
    }


def _api_lines(served: Iterable[Mapping[str, str]]) -> list[str]:
    """A line each for REST, gRPC and the web page, with the first node that serves it."""
    nodes = list(served)
    rest = [f"http://{one['rest']}" for one in nodes if one.get("rest")]
    grpc = [f"gRPC: {one['grpc']}" for one in nodes if one.get("grpc")]
    return [f"REST: {rest[0]}", *grpc[:1], f"Page: {rest[0]}"] if rest else grpc[:1]


def _ready(url: str, data: Path, leader: str, nodes: list[dict[str, Any]]) -> dict[str, Any]:
    """The fields of the event "ready". `leader` is empty if there is none yet."""
    return {"url": url, "data": str(data.absolute()), "leader": leader, "nodes": nodes}


def _run_cluster(
    events: Events,
    stops: StopSignals,
    ends: contextlib.ExitStack,
    data: Path,
    ports: list[int],
    log_level: str,
) -> None:
    """Runs a cluster. Returns if no node can be kept running."""
    monitoring, rest, grpc = other_ports(len(ports), ends)
    note_overridden(data, log_level)
    with stops.held():
        cluster = LocalCluster(
            data,
            _scratch(ends),
            ports,
            held=stops.held,
            log_level=log_level,
            monitoring_ports=monitoring if monitoring[0] else None,
            rest_ports=rest,
            grpc_ports=grpc,
        )
        ends.callback(cluster.stop)
    served = cluster.wait_ready()
    nodes = [_node(name, where, served[name]) for name, where in cluster.addresses.items()]
    with Client(cluster.url, name="taskq up") as client:
        leader = wait_for_leader(client, lambda: _look(events, cluster))
        lines = [
            f"Cluster of {len(ports)} nodes, tasks and logs in {data}. Ctrl-C stops it.",
            *(f"  {one['node_id']}  {one['address']}  metrics {one['metrics']}" for one in nodes),
            *_api_lines(served.values()),
            f"{leader} is the leader." if leader else "THERE IS NO LEADER YET: see the logs.",
            f"In another terminal: export TASKQ_URL={cluster.url}",
        ]
        events.answer("ready", "\n".join(lines), **_ready(cluster.url, data, leader, nodes))
        _watch(events, client, cluster, leader)
    events.aside("ended", "All nodes keep failing.")


def _look(events: Events, cluster: LocalCluster) -> None:
    """Restarts nodes that have ended, and prints what happened."""
    for text in cluster.look():
        events.aside("node", text)


def wait_for_leader(client: Client, look: Callable[[], None]) -> str:
    """Waits for a leader and returns its id; empty if that takes too long. Meanwhile it calls
    `look`.
    """
    deadline = time.monotonic() + LEADER_SECS
    while time.monotonic() < deadline:
        status = status_of(client)
        if status is not None and status.leader:
            return status.leader
        look()
        time.sleep(WATCH_SECS / 10)
    return ""


def _watch(events: Events, client: Client, cluster: LocalCluster, leader: str) -> None:
    """Keeps the nodes running, and prints each change of leader, until no node is left."""
    while not cluster.given_up:
        _look(events, cluster)
        status = status_of(client)
        now = "" if status is None else status.leader
        if status is not None and now and now != leader:
            text = f"{now} is now the leader (term {status.term})."
            events.aside("leader", text, leader=now, term=status.term)
        elif leader and not now:
            events.aside("leader", "There is no leader now.", leader="", term=None)
        leader = now
        time.sleep(WATCH_SECS)
