"""Implements `taskq dev`, which runs a broker, the web UI and an auto-reloading worker."""

import contextlib
import time
from collections.abc import Collection
from pathlib import Path

import click

from taskq.cli.command import Command, Failure
from taskq.cli.local.nodes.memory_broker import MemoryBroker
from taskq.cli.local.processes.orphans import reap_orphans
from taskq.cli.local.processes.process import NodeProcess, can_run_node, require_broker
from taskq.cli.local.up import start_broker
from taskq.cli.local.web.web_command import WebCommand, web_option
from taskq.cli.local.web.web_server import WebServer
from taskq.cli.local.workers.app_worker import checked_target
from taskq.cli.local.workers.reloader import Reloader, folders_of
from taskq.cli.local.workers.worker_process import POLL_SECS
from taskq.cli.stopping import Interrupted, StopSignals
from taskq.cli.terminal.output import Events


@click.command("dev", cls=Command, context_settings={"ignore_unknown_options": True})
@click.argument(
    "worker_args", metavar="MODULE:APP [WORKER OPTIONS]", nargs=-1, type=click.UNPROCESSED
)
@click.option(
    "--data",
    type=click.Path(file_okay=False, path_type=Path),
    help="Keep the tasks in this folder. Default: tasks are not kept.",
)
@click.option(
    "--port", type=click.IntRange(0, 65535), help="The broker's port. Default: 6379, or a free one."
)
@web_option
@click.option("--json", "as_json", is_flag=True, help="Print each event as a line of JSON.")
@click.pass_context
def dev_command(
    ctx: click.Context,
    worker_args: tuple[str, ...],
    data: Path | None,
    port: int | None,
    web: WebCommand | None,
    as_json: bool,
) -> None:
    """Run a broker, its web UI and a worker that restarts when your code changes.

    The broker listens only on 127.0.0.1. Ctrl-C stops everything. Options that are not listed here
    are passed to `taskq worker`.

    \b
    taskq dev shop:app
    taskq dev shop:app --data tasks --concurrency 1
    taskq dev shop:app --web "fastapi dev shop.py"
    """
    # This command does the reloading itself, so the worker must not do it too.
    arguments = [argument for argument in worker_args if argument != "--reload"]
    target = checked_target(ctx, arguments)
    events = Events(as_json)
    with StopSignals() as stop_signals, contextlib.ExitStack() as cleanup:
        try:
            web_ports = web.ports() if web else ()
            broker = _start_broker(events, stop_signals, cleanup, data, port, web_ports)
            if as_json:
                arguments.append("--json")
            server = None
            if web is not None:
                server = WebServer(web, broker.url, lambda: None, events, stop_signals, cleanup)
            reloader = Reloader(arguments, folders_of(target), events, stop_signals, broker.url)
            cleanup.callback(reloader.stop)
            if server is not None:
                cleanup.callback(server.begin_stop)  # Requests finish while the tasks do.
            reloader.start()
            while broker.status is None:
                reloader.poll()
                if server is not None:
                    server.poll()
                reap_orphans()
                time.sleep(POLL_SECS)
            # The broker has exited. Running tasks could not report their results, so give them
            # almost no time to finish.
            reloader.stop(drain_secs=POLL_SECS)
            raise Failure(f"The broker exited unexpectedly with status {broker.status}.")
        except Interrupted:
            programs = "the web server, the worker" if web else "the worker"
            events.log("stopping", f"\nStopping {programs} and the broker ...")
        finally:
            stop_signals.ignore()


def _start_broker(
    events: Events,
    stop_signals: StopSignals,
    cleanup: contextlib.ExitStack,
    data: Path | None,
    port: int | None,
    web_ports: Collection[int],
) -> NodeProcess | MemoryBroker:
    """Starts a node, or a broker in memory if no node can run here, and prints its addresses."""
    if not can_run_node():
        in_memory = MemoryBroker(cleanup, data, port)
        in_memory.announce(events)
        return in_memory
    require_broker("dev")
    # Hide the node's warnings. An empty data folder, for example, is normal in development.
    broker = start_broker(stop_signals, cleanup, data, port, "error", web_ports)
    addresses = broker.wait_ready()
    _announce(events, rest=addresses.get("rest"), url=broker.url, data=data)
    return broker


def _announce(events: Events, *, rest: str | None, url: str, data: Path | None) -> None:
    """Prints the addresses of the broker and the web UI. `rest` is the HTTP address, if any."""
    page = f"http://{rest}" if rest else None
    storage = "nothing is kept" if data is None else f"tasks in {data}"
    lines = [f"Broker on {url.removeprefix('taskq://')}, {storage}. Ctrl-C stops it."]
    if page:
        lines.append(f"Page: {page}")
    lines.append(f"In another terminal: export TASKQ_URL={url}")
    folder = None if data is None else str(data.absolute())
    events.answer("ready", "\n".join(lines), url=url, page=page, data=folder)
