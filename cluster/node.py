"""Builds and runs one node, and the command `tq-broker`. Only here are the packages joined.

    Config -> DataDirectory -> Replica -> Server, monitors, metrics

Exit codes: 0 stopped on request; 1 cannot start (configuration, folder, port, version); 2 wrong
usage; 70 ended by a bug, a damaged disk or a data folder that is gone.
"""

from __future__ import annotations

import asyncio
import gc
import os
import shlex
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Any, NamedTuple

import click
import structlog

from cluster.certificates.care import CertificateCare
from cluster.certificates.errors import CertificatesRefused
from cluster.config import Config, ConfigError, load_config
from cluster.config.groups import ApiKey
from cluster.config_reload import ConfigReload
from cluster.config_translation import (
    disk_policy_of,
    earlier_settings_of,
    port_security_of,
    settings_of,
)
from cluster.gateway.process import Gateway, PortTaken
from cluster.gateway.webhooks.guard import Guard
from cluster.history.recorder import Recorder, Saver
from cluster.history.series import Series, unpack_slots
from cluster.logging import set_up_logging
from cluster.monitors.duties import standard_duties
from cluster.monitors.runner import Runner
from cluster.place import Place, place_of_clients, place_of_monitoring, place_of_raft
from cluster.process import (
    ReadyFile,
    allow_open_files,
    bound_memory,
    fill_standard_streams,
    loop_factory,
    open_files_max,
    signals_to,
    stop_notice_to,
)
from cluster.replication.disk_space import DiskSpace
from cluster.replication.links.build import OtherVersionNeeded
from cluster.replication.links.environment import Environment
from cluster.replication.links.group_settings import GroupSettings
from cluster.replication.members.founding_record import as_only_member, claim_folder
from cluster.replication.replica import Replica
from cluster.server.access.access import Access
from cluster.server.connections.tcp import BrokerServer
from cluster.server.monitoring.health import Health, probes
from cluster.server.monitoring.http_port import HttpPort, probe
from cluster.server.monitoring.node_metrics import CertificateMetrics, GatewayMetrics, Metrics
from cluster.server.requests.quota import files_needed, quota_of
from cluster.storage.directory import DataDirectory
from cluster.storage.errors import DataDamaged, FolderGone, StorageError
from cluster.storage.folder.git_ignore import ignore_in_git
from cluster.storage.folder.mounts import require_mount
from cluster.watched_files import WatchedFiles
from taskq.client.network.credential import RELAY_KEY_VARIABLE
from taskq.compiled import BUILD
from taskq.compiled.choice import COMMAND, PURE, wanted_build

log = structlog.get_logger(__name__)
host_log = structlog.get_logger("cluster.machine_notes")

# After a disk write, a thread must soon get the interpreter lock back from a busy loop. Seconds.
SWITCH_INTERVAL_SECS = 0.0005
# With the defaults the garbage collector walks all objects every few thousand requests, for 80 ms,
# and finds next to nothing: requests make no reference cycles.
GC_THRESHOLDS = (20_000, 50, 100)
# A planned stop waits for another node to take over. That normally ends by itself. This limit is
# for a disk that fails just then. Seconds.
HAND_OVER_SECS = 5.0
FAILED, BROKEN = 1, 70


Start = Callable[[str, int], Awaitable[int]]


class Addresses(NamedTuple):
    """Where a running node can be reached: "host:port". `rest` and `grpc` are empty if they are not
    served."""

    broker: str
    monitoring: str
    rest: str = ""
    grpc: str = ""


class _MonitoringPort(NamedTuple):
    """The monitoring port. It is open before the data folder is opened and until it is closed, so
    that a long recovery can be watched. `address`: "host:port"."""

    health: Health
    port: HttpPort
    address: str


class CannotStart(Exception):
    """The node cannot start. The message has the reason and the setting to change."""


async def serve(
    config: Config,
    on_ready: Callable[[Addresses], None],
    stop: asyncio.Event,
    files: WatchedFiles,
    gateway: Gateway | None = None,
) -> int:
    """Runs a node until `stop` is set or it cannot go on. Returns the exit code.

    `on_ready` is called once requests are served. `gateway` runs beside it, if there is one. Raises
    CannotStart.
    """
    persistence = config.persistence
    try:
        group, api = port_security_of(config)
        raft = None if group is None else group.trust.certificates
        care = CertificateCare(asyncio.get_running_loop(), api, raft)
    except CertificatesRefused as error:
        raise CannotStart(f"the certificates cannot be used: {error}") from error
    with _open_folder(config, group) as directory:
        replica = Replica(
            directory,
            disk_policy_of(config),
            DiskSpace(directory.free_bytes, persistence.disk_reserve_bytes, directory.check),
            settings_of(config),
            earlier_settings=earlier_settings_of(config),
            compact_secs=persistence.compact_interval_secs if persistence.auto_compact else None,
            group=group,
            environment=Environment(aside=asyncio.to_thread),
        )
        monitoring = await _monitor(config, replica, care)
        try:
            try:
                if not await _start_unless(stop, config, replica):
                    return 0
                async with _recorded(replica, directory) as history:
                    return await _serve(
                        config, replica, monitoring, care, on_ready, stop, files, gateway, history
                    )
            finally:
                await replica.stop()
                if isinstance(replica.fatal, FolderGone):
                    note_gone_folder(directory)
        finally:
            monitoring.health.stop()
            await monitoring.port.stop()


@asynccontextmanager
async def _recorded(replica: Replica, directory: DataDirectory) -> AsyncIterator[Series]:
    """What went on in the queues, recorded meanwhile, and kept in the node's folder."""
    loop = asyncio.get_running_loop()
    history = Series(unpack_slots(directory.read_history()))
    saver = Saver(loop, directory.write_history)
    recorder = Recorder(replica, history, loop, time.time, saver.save, replica.fail)
    recorder.start()
    try:
        yield history
    finally:
        recorder.stop()
        await saver.stop()


def _open_folder(config: Config, group: GroupSettings | None) -> DataDirectory:
    try:
        require_mount(config.persistence.expect_mount)
        directory = DataDirectory.open(config.persistence.data_dir, config.raft.node_id)
        try:
            if group is not None and not config.raft.others:
                _make_member(directory)
            claim_folder(directory, member=group is not None)
        except BaseException:
            directory.close()
            raise
    except StorageError as error:
        raise CannotStart(f"{error} (persistence.data_dir)") from error
    note_new_folder(directory)
    ignore_in_git(directory.path)
    return directory


def _make_member(directory: DataDirectory) -> None:
    """Makes a single broker the first member of its cluster, to which others can then be added."""
    identity = directory.identity
    if identity.log_created and not identity.founding:
        directory.check_stores()  # a member would set damaged data aside, and wait for a copy
        directory.update_identity(as_only_member(identity))
        host_log.info("this single broker is now the first member of its cluster")


async def _start_unless(stop: asyncio.Event, config: Config, replica: Replica) -> bool:
    """Starts the node. False if it was asked to stop before: then the rest of a long log is not
    replayed."""
    starting = asyncio.create_task(_start(config, replica))
    stopping = asyncio.create_task(stop.wait())
    try:
        await asyncio.wait({starting, stopping}, return_when=asyncio.FIRST_COMPLETED)
        if starting.done() and not stop.is_set():
            starting.result()
            return True
        log.info("stopping", why="a signal was received while the node was starting")
        return False
    finally:
        for task in (starting, stopping):
            task.cancel()
        await asyncio.gather(starting, stopping, return_exceptions=True)


async def _start(config: Config, replica: Replica) -> None:
    """Afterwards a node without peers leads, and a member listens for the others."""
    try:
        await replica.start()
    except DataDamaged as error:
        folder = shlex.quote(str(config.persistence.data_dir))
        text = f"No data was changed; `taskq repair {folder} --dry-run` shows more"
        raise CannotStart(f"{error}. {text}") from error
    except StorageError as error:
        raise CannotStart(f"{error} (persistence.data_dir)") from error
    except OtherVersionNeeded as error:
        raise CannotStart(str(error)) from error
    except OSError as error:
        raise CannotStart(place_of_raft(config).obstacle(error)) from error
    except ValueError as error:
        raise CannotStart(f"{error} (raft.peers, broker.host)") from error


async def _serve(
    config: Config,
    replica: Replica,
    monitoring: _MonitoringPort,
    care: CertificateCare,
    on_ready: Callable[[Addresses], None],
    stop: asyncio.Event,
    files: WatchedFiles,
    gateway: Gateway | None,
    history: Series,
) -> int:
    loop = asyncio.get_running_loop()
    server = BrokerServer(
        replica,
        Access.of(config.auth, os.environ.get(RELAY_KEY_VARIABLE)),
        quota_of(config, open_files_max()),
        server_version=version("taskq-cluster"),
        on_failure=replica.fail,
        history=history,
    )
    server.dispatcher.why_not_notify = Guard(config.webhooks).why_not
    metrics = Metrics(replica, server, replica.free_bytes)
    metrics.registry.register(CertificateMetrics(care.ports))
    monitoring.port.pages["/metrics"] = metrics.page
    runner = Runner(replica, standard_duties(), loop, replica.fail)
    try:
        address = await _listen(config, replica, server, care)
        if gateway is not None:
            await _open_gateway(gateway, server)
            metrics.registry.register(GatewayMetrics(gateway))
            monitoring.health.gateway_trouble = gateway.trouble
            replica.on_closing(gateway.renew)
        apis = ("", "") if gateway is None else (gateway.rest, gateway.grpc)
        addresses = Addresses(address, monitoring.address, *apis)
        runner.start()
        care.start(files)
        files.start()
        replace_keys = partial(_replace_keys, server, gateway)
        ConfigReload(config, replace_keys, replica.shared_secrets).start(files)
        monitoring.health.started = True
        on_ready(addresses)
        log.info(
            "serving", **addresses._asdict(), applied_index=replica.applied_index, term=replica.term
        )
        waits = [asyncio.create_task(stop.wait()), asyncio.create_task(replica.stopped.wait())]
        with stop_notice_to(replica.announce_stop):
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        for wait in waits:
            wait.cancel()
    finally:
        began = loop.time()
        log.info("stopping")
        monitoring.health.stopping = True
        # The node still serves meanwhile: it passes new requests on to the next leader.
        await _hand_over(replica)
        files.stop()
        care.stop()
        runner.stop()
        if gateway is not None:
            await gateway.stop()
        await server.stop()
        served = loop.time()
    if replica.fatal is not None:
        return FAILED if isinstance(replica.fatal, OtherVersionNeeded) else BROKEN
    await replica.stop()
    parts = {"answers_secs": served - began, "storage_secs": loop.time() - served}
    log.info("stopped", **{name: round(secs, 1) for name, secs in parts.items()})
    return 0


async def _hand_over(replica: Replica) -> None:
    try:
        async with asyncio.timeout(HAND_OVER_SECS):
            await replica.hand_over()
    except TimeoutError:
        log.warning(
            "leadership was not transferred before the stop: the other nodes will elect a leader",
            why=f"not within {HAND_OVER_SECS:g} s",
        )


async def _monitor(config: Config, replica: Replica, care: CertificateCare) -> _MonitoringPort:
    health = Health(replica, config.monitoring.stall_limit_secs)
    place = place_of_monitoring(config)
    pages = HttpPort({"/metrics": probe(lambda: "starting"), **probes(health)})
    start = partial(pages.start, context=care.for_anyone if config.monitoring.enable_tls else None)
    port = await _bind(place, start)
    health.watch()
    return _MonitoringPort(health, pages, place.reached_at(port))


async def _listen(
    config: Config, replica: Replica, server: BrokerServer, care: CertificateCare
) -> str:
    place = place_of_clients(config)
    port = await _bind(place, partial(server.start, context=care.for_clients))
    address = place.reached_at(port)
    replica.address = config.broker.advertise or address
    return address


def _replace_keys(server: BrokerServer, gateway: Gateway | None, keys: Sequence[ApiKey]) -> int:
    if gateway is not None:
        gateway.replace_keys(keys)
    return server.replace_keys(keys)


async def _open_gateway(gateway: Gateway, server: BrokerServer) -> None:
    try:
        await gateway.open()
    except PortTaken as error:
        raise CannotStart(str(error)) from error
    gateway.start(server.gateway_session)


async def _bind(place: Place, start: Start) -> int:
    try:
        return await start(place.host, place.port)
    except OSError as error:
        raise CannotStart(place.obstacle(error)) from error


async def _until_signal(config: Config, ready_file: ReadyFile | None) -> int:
    stop = asyncio.Event()

    def ready(addresses: Addresses) -> None:
        if ready_file is not None:
            try:
                ready_file.write(addresses._asdict())
            except OSError as error:
                raise CannotStart(f"--ready-file cannot be written: {error}") from error

    files = WatchedFiles(asyncio.get_running_loop())
    gateway = Gateway(config)
    with signals_to(stop, files.reload):
        note_build()
        if ready_file is None:
            return await serve(config, ready, stop, files, gateway)
        if ready_file.obstacle():
            raise CannotStart(f"--ready-file: {ready_file.obstacle()}")
        # A killed node may have left one, which would say "ready" too early.
        ready_file.remove()
        try:
            return await serve(config, ready, stop, files, gateway)
        finally:
            ready_file.remove()


def run(config: Config, ready_file: Path | None = None) -> int:
    """Runs a node in this process until SIGTERM or SIGINT. Returns the exit code."""
    fill_standard_streams()
    bound_memory()
    set_up_logging(config.monitoring, node_id=config.raft.node_id)
    for warning in config.warnings():
        log.warning(warning)
    note_open_files(config)
    sys.setswitchinterval(SWITCH_INTERVAL_SECS)
    gc.set_threshold(*GC_THRESHOLDS)
    gc.freeze()  # full collections then skip all that was imported
    try:
        with asyncio.Runner(loop_factory=loop_factory()) as runner:
            file = None if ready_file is None else ReadyFile(ready_file)
            return runner.run(_until_signal(config, file))
    except CannotStart as error:
        log.error("cannot start", why=str(error))
        return FAILED


def note_build() -> None:
    """Warns if the node runs pure Python, unless `TASKQ_BUILD` asks for that."""
    if BUILD.is_compiled:
        return
    if wanted_build() == PURE:
        host_log.info("this node runs pure Python", why=BUILD.reason)
    else:
        host_log.warning(
            "this node runs pure Python, at about half the rate: install a compiled wheel or run"
            f" `{COMMAND}`, and restart it",
            why=BUILD.reason,
            environment=sys.prefix,
        )


def note_open_files(config: Config) -> None:
    """Raises the limit of open files, and warns if it is too low for `broker.max_connections`."""
    needed = files_needed(config.broker.max_connections)
    allowed = allow_open_files(needed)
    if allowed < needed:
        host_log.warning(
            f"the open file limit is too low for broker.max_connections: raise it to {needed}"
            " (LimitNOFILE in systemd, ulimit -n) or lower the setting",
            limit=allowed,
            max_connections=config.broker.max_connections,
            connections_taken=quota_of(config, allowed).connection_count_max,
        )


def note_new_folder(directory: DataDirectory) -> None:
    """Warns if the node begins without data: perhaps its disk is not mounted."""
    if directory.is_new:
        host_log.warning(
            "the data folder is empty: this node starts without any tasks",
            folder=str(directory.path),
            if_it_had_tasks="stop it, and check that its disk is mounted (persistence.data_dir)",
        )


def note_gone_folder(directory: DataDirectory) -> None:
    """The folder of a node without peers is gone. Leaves a mark beside it, so that the next start
    does not begin with an empty folder by itself."""
    mark = directory.put_gone_mark()
    host_log.critical(
        "the data folder is missing: restore it or mount its disk, and restart the node",
        folder=str(directory.path),
        to_begin_with_nothing="" if mark is None else f"delete {mark}",
    )


def _path(_context: click.Context, option: click.Parameter, value: str | None) -> Path | None:
    # Path("") would be the working folder. Usually a script has used a variable that is not set.
    if value == "":
        raise click.BadParameter("is empty", param=option)
    return None if value is None else Path(value)


def _show_version(context: click.Context, _option: click.Parameter, wanted: bool) -> None:
    if wanted and not context.resilient_parsing:
        from taskq.cli.version import version_text

        click.echo(version_text())
        context.exit()


def _pairs(given: Sequence[str]) -> dict[str, Any]:
    overrides: dict[str, Any] = {}
    for pair in given:
        key, equals, value = pair.partition("=")
        if not (equals and key.strip()):
            raise click.UsageError(f"--set {pair}: expected KEY=VALUE, such as broker.port=6379")
        overrides[key.strip()] = value
    return overrides


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option(
    "--config", "-c", "path", metavar="FILE", callback=_path, help="Configuration file (YAML)."
)
@click.option(
    "--set",
    "-s",
    "given",
    multiple=True,
    metavar="KEY=VALUE",
    help="Override a setting, e.g. broker.port=7000.",
)
@click.option(
    "--ready-file",
    metavar="FILE",
    callback=_path,
    help="Write the addresses and the process id to this JSON file. It exists while the node is"
    " serving.",
)
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_version,
    help="Show the versions of package, protocol and storage format.",
)
def main(path: Path | None, given: tuple[str, ...], ready_file: Path | None) -> None:
    """Run one broker node until Ctrl-C or SIGTERM.

    Its configuration comes from FILE, then from the environment (TASKQ_BROKER__PORT=7000), then
    from --set; later sources override earlier ones. `taskq config --example` prints every key.

    \b
    Exit codes:
      0   stopped on request
      1   cannot start: configuration, folder, port or version
      2   invalid command line
      70  stopped by a bug, a damaged disk or a missing data folder
    """
    overrides = _pairs(given)
    try:
        config = load_config(path, os.environ, overrides)
    except ConfigError as error:
        click.echo(str(error), err=True)
        sys.exit(FAILED)
    sys.exit(run(config, ready_file))


if __name__ == "__main__":
    main()
