"""Implements `taskq up`, which runs a broker or a cluster on this machine.

If an app is given, the command also runs a worker for it, and optionally a web server. Each of
these is a child process. The exit stack `cleanup` stops the children when the command ends.
"""

import contextlib
import os
import tempfile
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache, partial
from pathlib import Path
from typing import Any

import click

from taskq.cli import exits
from taskq.cli.command import Command, Failure, on_command_line
from taskq.cli.local.nodes import welcome
from taskq.cli.local.nodes.local_cluster import LocalCluster, nodes_in, status_of
from taskq.cli.local.nodes.ports import (
    choose_port,
    choose_ports,
    note_overridden,
    other_ports,
)
from taskq.cli.local.nodes.service import Service, issue_relay_key, plan_service
from taskq.cli.local.processes.orphans import reap_orphans
from taskq.cli.local.processes.process import NodeProcess, local_node, require_broker
from taskq.cli.local.processes.supervised import Supervised
from taskq.cli.local.processes.working_folder import WorkingFolder
from taskq.cli.local.site import Site
from taskq.cli.local.web.web_command import WebCommand, web_option
from taskq.cli.local.workers.app_worker import LocalBroker, checked_target
from taskq.cli.local.workers.worker_process import is_django
from taskq.cli.stopping import Interrupted, StopSignals
from taskq.cli.terminal.output import Events
from taskq.client import Client

NODES_MAX = 7
# How often the child processes are checked.
WATCH_SECS = 0.3
# How long to wait for a leader before the addresses are printed anyway.
LEADER_SECS = 20.0
# SIGHUP normally reloads the worker. But within this time after the terminal was closed, SIGHUP
# stops the command. The time is limited so that a command that outlives its terminal (as after
# `disown`) can still be reloaded.
HANG_UP_SECS = 3.0
# Maps each option of this command to the node setting that it overrides.
_SETTINGS = {
    "data": "persistence.data_dir",
    "port": "broker.port",
    "log_level": "monitoring.log_level",
}


def _require_odd(_: click.Context, option: click.Parameter, count: int) -> int:
    if count % 2 == 0:
        text = f"must be odd: {count} nodes tolerate no more failures than {count - 1}"
        raise click.BadParameter(text, param=option)
    return count


class _UpCommand(Command):
    """A command that passes unknown options to the worker if an app is given."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parses the arguments, and accepts unknown options only if an app is given."""
        begins_with_app = bool(args) and not args[0].startswith("-")
        contains_app = any(":" in argument or is_django(argument) for argument in args)
        ctx.ignore_unknown_options = begins_with_app or contains_app
        return super().parse_args(ctx, args)


@click.command("up", cls=_UpCommand)
@click.argument(
    "app_and_options", metavar="[MODULE:APP [WORKER OPTIONS]]", nargs=-1, type=click.UNPROCESSED
)
@click.option(
    "--nodes",
    "count",
    type=click.IntRange(1, NODES_MAX),
    default=1,
    show_default=True,
    callback=_require_odd,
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
    help="Port of the first node; the others use the following ports. Default: 6379. Without an"
    " app, free ports are used if that port is taken.",
)
@click.option(
    "--config",
    type=click.Path(dir_okay=False, path_type=Path),
    help="With an app: the node's configuration file (YAML).",
)
@click.option(
    "--preload",
    is_flag=True,
    help="With an app: import it once, and fork the worker's processes on demand.",
)
@web_option
@click.option(
    "--log-level", type=click.Choice(["debug", "info", "warning", "error"]), default="info"
)
@click.option("--json", "as_json", is_flag=True, help="Print each event as a line of JSON.")
@click.pass_context
def up_command(
    ctx: click.Context,
    app_and_options: tuple[str, ...],
    count: int,
    data: Path,
    port: int | None,
    config: Path | None,
    preload: bool,
    web: WebCommand | None,
    log_level: str,
    as_json: bool,
) -> None:
    """Start a broker or a cluster on this machine, and a worker for an app.

    The broker listens on 127.0.0.1, and stores the tasks in the --data folder. Ctrl-C stops it.

    With an app, this command can run a small production system. It restarts the broker and the
    worker if they die, and listens on broker.host if API keys are configured. `taskq reload`
    deploys new code without interrupting any task. Options not listed here are passed to
    `taskq worker`.

    \b
    taskq up
    taskq up shop:app --preload --concurrency 8
    taskq up shop:app --web "uvicorn shop:web"
    taskq up manage.py
    """
    worker_arguments = _worker_arguments(ctx, app_and_options)
    site = Site(worker_arguments, web) if worker_arguments else None
    if config is not None and (count > 1 or site is None):
        raise click.UsageError("--config is for one node with an app. Use taskq broker --config.")
    if preload and site is None:
        raise click.UsageError("--preload is for an app: taskq up MODULE:APP --preload.")
    if web is not None and site is None:
        raise click.UsageError("--web is for an app: taskq up MODULE:APP --web COMMAND.")
    events = Events(as_json)
    require_broker("up")
    from cluster.unread_streams import unread_streams

    with (
        unread_streams(),  # Printing must not block if nobody reads the output.
        StopSignals(_hang_up_detector()) as stop_signals,
        contextlib.ExitStack() as cleanup,
    ):
        try:
            if count > 1:
                if site is not None:
                    data = WorkingFolder().checked_data_folder(data)
                    issue_relay_key()  # Lets the worker submit tasks from the app's database.
                ports = choose_ports(port, count, cleanup)
                _run_cluster(events, stop_signals, cleanup, data, ports, log_level, site)
            elif site is not None:
                service = plan_service(
                    config, _settings(ctx), cleanup, as_json=as_json, web_ports=site.web_ports()
                )
                _run_service(events, stop_signals, cleanup, service, site)
            else:
                _run_broker(events, stop_signals, cleanup, data, port, log_level)
            ctx.exit(exits.FAILED)  # The functions above return only after a failure.
        except Interrupted:
            events.log("stopping", f"\nStopping {_components(count, site)} ...")
        finally:
            stop_signals.ignore()


def _settings(ctx: click.Context) -> dict[str, str]:
    """Returns the node settings that are overridden on the command line, by path."""
    explicit_options = [name for name in _SETTINGS if on_command_line(name)]
    return {_SETTINGS[name]: str(ctx.params[name]) for name in explicit_options}


def _components(node_count: int, site: Site | None) -> str:
    """Names what the command runs, as in "the worker and the broker"."""
    nodes = "the broker" if node_count == 1 else "the cluster"
    if site is None:
        return nodes
    if site.web is None:
        return f"the worker and {nodes}"
    return f"the web server, the worker and {nodes}"


def _is_watched(events: Events) -> bool:
    """Returns whether a person reads the output, and has not asked for the node's log."""
    return welcome.is_on_terminal() and not events.as_json and not on_command_line("log_level")


def _worker_arguments(ctx: click.Context, app_and_options: Sequence[str]) -> list[str]:
    """Validates and returns the arguments for `taskq worker`. The list is empty without an app."""
    if not app_and_options:
        return []
    if "--reload" in app_and_options:
        raise click.UsageError("--reload is for development: use taskq dev.")
    checked_target(ctx, app_and_options)
    arguments = list(app_and_options)
    if ctx.params["preload"]:
        arguments.append("--preload")
    if on_command_line("log_level"):
        arguments.append(f"--log-level={ctx.params['log_level']}")
    if ctx.params["as_json"]:
        arguments.append("--json")
    return arguments


def _hang_up_detector() -> Callable[[], bool]:
    """Returns a function that checks whether this process's terminal has just been closed.

    SIGHUP stops the command only in that case. Any other SIGHUP reloads the worker.
    """
    from cluster.early_signals import has_terminal

    had_terminal = has_terminal()
    time_of_first_call = cache(time.monotonic)  # Reads the clock once, and then repeats that value.

    def is_hang_up() -> bool:
        if not had_terminal or has_terminal():
            return False
        closed_at = time_of_first_call()  # When the terminal was first found to be closed.
        return closed_at + HANG_UP_SECS > time.monotonic()

    return is_hang_up


def _temporary_folder(cleanup: contextlib.ExitStack) -> Path:
    folder = tempfile.TemporaryDirectory(prefix="taskq-up-")
    return Path(cleanup.enter_context(folder))


def _refuse_cluster(data: Path) -> None:
    """Raises Failure if the folder belongs to a cluster rather than a single broker."""
    node_count = nodes_in(data)
    if node_count is not None:
        raise Failure(f"{data} holds a cluster: taskq up --nodes {node_count} --data {data}")


def start_broker(
    stop_signals: StopSignals,
    cleanup: contextlib.ExitStack,
    data: Path | None,
    port: int | None,
    log_level: str,
    web_ports: Collection[int] = (),
) -> NodeProcess:
    """Starts a single broker, on the default ports if they are free.

    The broker stops when `cleanup` is closed. If `data` is None, the tasks are stored in a
    temporary folder. `web_ports` are left to the web server of `--web`.
    """
    if data is not None:
        _refuse_cluster(data)
    client_port = choose_port(port, cleanup)
    [monitoring], [rest], [grpc] = other_ports(1, cleanup, web_ports)
    note_overridden(data, log_level)
    with stop_signals.held():
        scratch = _temporary_folder(cleanup)
        broker = local_node(
            data or scratch / "data",
            scratch,
            client_port,
            log_level=log_level,
            monitoring_port=monitoring,
            rest_port=rest,
            grpc_port=grpc,
            remove_scratch=data is None,
        )
        cleanup.callback(broker.stop)
    return broker


def _run_broker(
    events: Events,
    stop_signals: StopSignals,
    cleanup: contextlib.ExitStack,
    data: Path,
    port: int | None,
    log_level: str,
) -> None:
    """Runs a single broker without a worker. Returns only if the broker exits unexpectedly."""
    is_quiet = _is_watched(events)
    with welcome.quiet_nodes() if is_quiet else contextlib.nullcontext():
        broker = start_broker(stop_signals, cleanup, data, port, log_level)
    served = broker.wait_ready()
    with Client(broker.url, name="taskq up") as client:
        leader = wait_for_leader(client, lambda: None)
    _announce(events, _node_fields(leader, served), broker.url, data, leader)
    if is_quiet:
        welcome.print_build()
    code = broker.wait()
    events.log("ended", f"The broker exited unexpectedly with status {code}.")


def _run_service(
    events: Events,
    stop_signals: StopSignals,
    cleanup: contextlib.ExitStack,
    service: Service,
    site: Site,
) -> None:
    """Runs a broker and the site's programs, and restarts them whenever they exit."""
    config = service.config
    data = config.persistence.data_dir
    raft = config.raft
    _refuse_cluster(data)
    is_quiet = _is_watched(events) and not service.needs_full_log()
    with stop_signals.held(), welcome.quiet_nodes() if is_quiet else contextlib.nullcontext():
        broker = Supervised("broker", partial(service.start, _temporary_folder(cleanup)))
        # The lambda looks up `broker.process` late, because each restart replaces the process.
        cleanup.callback(lambda: broker.process.stop())  # noqa: PLW0108 - see above
    served = broker.process.wait_ready()
    url = service.url(served["broker"])
    service.check_address(url)
    tls = {"api_tls": config.api.enable_tls, "metrics_tls": config.monitoring.enable_tls}
    node = _node_fields(raft.node_id, served, **tls)
    # A single broker is its own leader. With Raft, the leader is not known yet.
    leader = "" if raft.enabled else raft.node_id
    _announce(events, node, url, data, leader)
    host = service.settings["broker.host"]
    if host in ("0.0.0.0", "::"):
        events.log("node", f"It also listens on all other addresses of this machine ({host}).")
    if is_quiet:
        welcome.print_build()
    poll_broker = partial(_keep_running, events, stop_signals, broker, service.folder)
    local = LocalBroker(url, service.settings["persistence.data_dir"])
    if raft.enabled:
        local = local._replace(node_id=raft.node_id)
    poll = site.start(local, poll_broker, events, stop_signals, cleanup)
    while True:
        poll()
        time.sleep(WATCH_SECS)


def _keep_running(
    events: Events,
    stop_signals: StopSignals,
    broker: Supervised[NodeProcess],
    folder: WorkingFolder,
) -> None:
    """Restarts the broker if it has exited, or if a deploy has deleted its Python environment."""
    # A broker whose Python environment was deleted would fail at its next import. Stop the broker
    # as soon as the new environment exists, and `poll` will restart it there.
    if not os.path.lexists(broker.process.python) and os.path.lexists(folder.python()):
        broker.process.terminate()
    with stop_signals.held():
        reap_orphans()
        for text in broker.poll(time.monotonic()):
            events.log("node", text)


def _announce(events: Events, node: dict[str, Any], url: str, data: Path, leader: str) -> None:
    """Prints the addresses of a broker."""
    lines = [f"Broker on {node['address']}, tasks in {data}. Ctrl-C stops it."]
    if node["metrics"]:
        lines.append(f"Metrics: {node['metrics']}")
    lines += _api_lines([node])
    lines.append(f"In another terminal: export TASKQ_URL={url}")
    events.answer("ready", "\n".join(lines), **_ready_fields(url, data, leader, [node]))


def _node_fields(
    node_id: str, served: Mapping[str, str], *, api_tls: bool = False, metrics_tls: bool = False
) -> dict[str, Any]:
    """Returns a node's entry in the "ready" event. `served` maps its services to addresses."""
    metrics = served["monitoring"]
    rest = served.get("rest")
    metrics_scheme = "https" if metrics_tls else "http"
    rest_scheme = "https" if api_tls else "http"
    return {
        "node_id": node_id,
        "address": served["broker"],
        "metrics": f"{metrics_scheme}://{metrics}/metrics" if metrics else None,
        "rest": f"{rest_scheme}://{rest}" if rest else None,
        "grpc": served.get("grpc") or None,
    }


def _api_lines(nodes: list[dict[str, Any]]) -> list[str]:
    """Returns one address line each for REST, gRPC and the web UI, omitting disabled services."""
    rest_urls = [node["rest"] for node in nodes if node["rest"]]
    grpc_lines = [f"gRPC: {node['grpc']}" for node in nodes if node["grpc"]]
    if not rest_urls:
        return grpc_lines[:1]
    # The web UI ("Page") is served on the REST port.
    return [f"REST: {rest_urls[0]}", *grpc_lines[:1], f"Page: {rest_urls[0]}"]


def _ready_fields(url: str, data: Path, leader: str, nodes: list[dict[str, Any]]) -> dict[str, Any]:
    """Returns the fields of the "ready" event. `leader` is empty if none has been elected yet."""
    return {"url": url, "data": str(data.absolute()), "leader": leader, "nodes": nodes}


def _run_cluster(
    events: Events,
    stop_signals: StopSignals,
    cleanup: contextlib.ExitStack,
    data: Path,
    ports: list[int],
    log_level: str,
    site: Site | None,
) -> None:
    """Runs a cluster, and the site's programs if any. Returns only if all nodes keep failing."""
    monitoring, rest, grpc = other_ports(len(ports), cleanup, site.web_ports() if site else ())
    note_overridden(data, log_level)
    with stop_signals.held():
        cluster = LocalCluster(
            data,
            _temporary_folder(cleanup),
            ports,
            held=stop_signals.held,
            log_level=log_level,
            # To request free ports, `other_ports` returns zeros, but `LocalCluster` expects None.
            monitoring_ports=monitoring if monitoring[0] else None,
            rest_ports=rest,
            grpc_ports=grpc,
        )
        cleanup.callback(cluster.stop)
    served = cluster.wait_ready()
    nodes = [_node_fields(name, addresses) for name, addresses in served.items()]
    with Client(cluster.url, name="taskq up") as client:
        leader = wait_for_leader(client, lambda: _poll_cluster(events, cluster))
        lines = [
            f"Cluster of {len(ports)} nodes, tasks and logs in {data}. Ctrl-C stops it.",
            *(
                f"  {node['node_id']}  {node['address']}  metrics {node['metrics']}"
                for node in nodes
            ),
            *_api_lines(nodes),
            f"{leader} is the leader." if leader else "THERE IS NO LEADER YET: see the logs.",
            f"In another terminal: export TASKQ_URL={cluster.url}",
        ]
        events.answer("ready", "\n".join(lines), **_ready_fields(cluster.url, data, leader, nodes))
        poll: Callable[[], None] = partial(_poll_cluster, events, cluster)
        if site is not None:
            poll = site.start(LocalBroker(cluster.url, data), poll, events, stop_signals, cleanup)
        _watch(events, client, cluster, leader, poll)
    events.log("ended", "All nodes keep failing.")


def _poll_cluster(events: Events, cluster: LocalCluster) -> None:
    """Restarts nodes that have ended, and prints what happened."""
    reap_orphans()
    for text in cluster.poll():
        events.log("node", text)


def wait_for_leader(client: Client, poll: Callable[[], None]) -> str:
    """Waits for a leader and returns its id, or an empty string after a timeout.

    `poll` is called regularly during the wait.
    """
    deadline = time.monotonic() + LEADER_SECS
    while time.monotonic() < deadline:
        status = status_of(client)
        if status is not None and status.leader:
            return status.leader
        poll()
        time.sleep(WATCH_SECS / 10)
    return ""


def _watch(
    events: Events, client: Client, cluster: LocalCluster, leader: str, poll: Callable[[], None]
) -> None:
    """Keeps the nodes running, and prints each change of leader, until no node is left."""
    while not cluster.given_up:
        poll()
        status = status_of(client)
        current_leader = "" if status is None else status.leader
        if status is not None and current_leader and current_leader != leader:
            text = f"{current_leader} is now the leader (term {status.term})."
            events.log("leader", text, leader=current_leader, term=status.term)
        elif leader and not current_leader:
            events.log("leader", "There is no leader now.", leader="", term=None)
        leader = current_leader
        time.sleep(WATCH_SECS)
