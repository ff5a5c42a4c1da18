"""Determines the settings of the node that `taskq up MODULE:APP` runs.

The node reads the usual configuration, but listens on 127.0.0.1 by default. Listening on the
network requires API keys. The addresses and the data folder are chosen once, so that they stay the
same when the node restarts.

A setting is identified by its dotted path, such as "broker.port".
"""

import contextlib
import os
import secrets
from collections.abc import Collection, Mapping
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from taskq.cli.command import Failure
from taskq.cli.local.nodes.local_cluster import nodes_in
from taskq.cli.local.nodes.ports import choose_port, free_ports, refuse_web_ports, take
from taskq.cli.local.processes.process import LOCAL_HOST, NodeProcess
from taskq.cli.local.processes.working_folder import WorkingFolder
from taskq.cli.terminal.output import note
from taskq.client import Client
from taskq.client.network.address import URL_DEFAULT, URL_VARIABLE, parse_url
from taskq.client.network.credential import KEY_VARIABLE, RELAY_KEY_VARIABLE, Credential, hash_of
from taskq.commands import GetCluster
from taskq.errors import ConnectionFailed

if TYPE_CHECKING:
    from cluster.config import Config

_PORT_SETTINGS = ("broker.port", "api.rest_port", "api.grpc_port", "monitoring.prometheus_port")


class Service(NamedTuple):
    """Everything that is needed to start and restart the node."""

    config: Config  # The user's configuration.
    settings: dict[str, Any]  # Values that override the configuration, by path.
    folder: WorkingFolder

    def start(self, scratch: Path) -> NodeProcess:
        """Starts the node."""
        file = self.config.file
        return NodeProcess("broker", scratch, self.settings, config=file, folder=self.folder)

    def needs_full_log(self) -> bool:
        """Returns whether the node is a member of a cluster, or the user has configured its log."""
        paths = ("monitoring.log_level", "monitoring.json_logging")
        return self.config.raft.enabled or any(_is_set(self.config, path) for path in paths)

    def url(self, address: str) -> str:
        """Returns the URL of the node that listens on `address`.

        With TLS, the advertised address is preferred, because the certificate contains that name.
        """
        if self.config.api.enable_tls:
            return f"taskqs://{self.config.broker.advertise or address}"
        return f"taskq://{address}"

    def check_address(self, url: str) -> None:
        """Raises Failure if TLS is enabled and `url` is unreachable or leads to another cluster."""
        from cluster.storage.folder.identity import require_identity

        if not self.config.api.enable_tls:
            return
        try:
            with Client(url, name="taskq up") as client:
                status = client.call(GetCluster(stale=True))
        except (ConnectionFailed, ValueError) as error:
            raise Failure(
                f"The worker cannot connect to {url}: {error}\nSet broker.advertise to a name in"
                " the certificate, and TASKQ_CA_FILE to its authority."
            ) from None
        identity = require_identity(self.settings["persistence.data_dir"])
        # The id is empty while a cluster is still being founded.
        if status.cluster_id not in ("", identity.cluster_id):
            raise Failure(
                f"Another cluster answers at {url}, and the worker would run its tasks. Set"
                " broker.advertise to the address of this node."
            )


def plan_service(
    file: Path | None,
    options: Mapping[str, Any],
    cleanup: contextlib.ExitStack,
    *,
    as_json: bool,
    web_ports: Collection[int],
) -> Service:
    """Loads and validates the configuration, and exports the worker's settings to the environment.

    `options` contains the settings from the command line, by path. The ports stay reserved until
    `cleanup` is closed. `web_ports` are left to the web server of `--web`. Raises Failure if the
    configuration is invalid.
    """
    from cluster.config import ConfigError, load_config

    folder = WorkingFolder()
    config_path = folder.path / file if file else None
    try:
        config = load_config(config_path, os.environ, options)
    except ConfigError as error:
        raise Failure(str(error)) from None
    data = folder.checked_data_folder(config.persistence.data_dir)
    _refuse_other_files(config)
    settings = {**options, **_choose_hosts(config)}
    settings |= _choose_ports(config, options, cleanup, web_ports)
    settings["persistence.data_dir"] = data
    # Pin this setting, so that editing the file cannot disable authentication at a later restart.
    settings["auth.enabled"] = config.auth.enabled
    if not _is_set(config, "monitoring.json_logging"):
        settings["monitoring.json_logging"] = as_json
    if config.auth.enabled:
        _prepare_worker_key(config)
    # `taskq worker` reads no configuration file, so pass its settings as environment variables.
    for name, value in config.worker:
        if _is_set(config, f"worker.{name}"):
            os.environ[f"TASKQ_WORKER__{name.upper()}"] = str(value)
    return Service(config, settings, folder)


def _refuse_other_files(config: Config) -> None:
    """Raises Failure if the data folder has another program's files, unless the user chose it."""
    from cluster.storage.folder.identity import IDENTITY_NAME

    data = config.persistence.data_dir
    # The folder belongs to taskq if it contains a node's lock file or identity file, or a local
    # cluster. Hidden files and "lost+found" are ignored.
    names = {entry.name for entry in data.glob("[!.]*")} - {"lost+found"}
    is_foreign = names and names.isdisjoint({"lock", IDENTITY_NAME}) and nodes_in(data) is None
    if is_foreign and not _is_set(config, "persistence.data_dir"):
        raise Failure(f"The folder {data} has other files. Choose one for the tasks with --data.")


def _is_set(config: Config, path: str) -> bool:
    from cluster.config.checks import DEFAULT

    return config.source(path) != DEFAULT


def _choose_hosts(config: Config) -> dict[str, str]:
    """Returns the hosts to listen on.

    A host is "open" if other machines can reach it. Raises Failure if a host is open while
    authentication is disabled.
    """
    from cluster.config.checks import is_open

    if config.raft.enabled and not _is_set(config, "broker.host"):
        raise Failure("With raft.enabled, set broker.host, so that other nodes can reach this one.")
    host = config.broker.host if _is_set(config, "broker.host") else LOCAL_HOST
    hosts = {
        "broker.host": host,
        "api.host": config.api.host or host,
        # Metrics are served without authentication, so by default they stay on this machine.
        "monitoring.host": config.monitoring.host or (LOCAL_HOST if is_open(host) else host),
    }
    for path, value in hosts.items():
        if is_open(value) and not config.auth.enabled:
            raise Failure(
                f"{path} is {value} ({config.source(path)}), but without API keys this command"
                f" listens only on {LOCAL_HOST}. Create a key with `taskq keys create --role"
                " admin`, and set auth.enabled and auth.api_keys."
            )
    return hosts


def _choose_ports(
    config: Config,
    options: Mapping[str, Any],
    cleanup: contextlib.ExitStack,
    web_ports: Collection[int],
) -> dict[str, int]:
    """Returns the ports to listen on. A default port that is in use is replaced with a free port.

    The broker's port is never replaced, because client programs are configured with it.
    """
    ports: dict[str, int] = {path: attrgetter(path)(config) for path in _PORT_SETTINGS}
    enabled = {"api.rest_port": config.api.enable_rest, "api.grpc_port": config.api.enable_grpc}
    # `choose_port` is called only to raise Failure early if the broker's port is in use. Its error
    # recommends `--port`, which would mislead if the port came from the configuration.
    is_option_or_default = "broker.port" in options or not _is_set(config, "broker.port")
    if is_option_or_default and not _is_set(config, "broker.host"):
        choose_port(config.broker.port, cleanup)  # This can test only the default host, 127.0.0.1.
    for path, port in ports.items():
        # Only the default port of an enabled service may be replaced.
        is_enabled_service = path != "broker.port" and enabled.get(path, True)
        is_replaceable = is_enabled_service and not _is_set(config, path)
        is_duplicate = list(ports.values()).count(port) > 1
        if is_replaceable and port in web_ports:
            note(f"Port {port} is for the web server; using a free port (choose one with {path}).")
            port = 0
        # `take` reserves the port, and returns False if the port is in use.
        elif is_replaceable and (is_duplicate or not take([port], cleanup)):
            note(f"Port {port} is in use; using a free port (choose one with {path}).")
            port = 0
        elif is_enabled_service:
            refuse_web_ports(path, [port], web_ports)
        if not port:  # 0 means any free port. Pick one now, so that restarts use the same port.
            used_ports = {*ports.values(), config.raft.port, *web_ports}
            [port] = free_ports(1, but=used_ports)
        ports[path] = port
    return ports


def _prepare_worker_key(config: Config) -> None:
    """Validates the worker's API key, and makes it available in the environment.

    Raises Failure for a missing or unsuitable key. Without this check, the worker would fail and be
    restarted forever.
    """
    try:
        url_key = parse_url(os.environ.get(URL_VARIABLE) or URL_DEFAULT).key
        key = Credential(url_key, os.environ).now()
    except ValueError as error:
        raise Failure(str(error)) from None
    key_variable = URL_VARIABLE if url_key else KEY_VARIABLE
    if key is None:
        raise Failure(f"The worker needs an API key: set {KEY_VARIABLE} for this command.")
    roles_by_hash = {entry.hash: entry.role for entry in config.auth.api_keys}
    role = roles_by_hash.get(hash_of(key))
    if role is None:
        raise Failure(f"The key in {key_variable} is not one of auth.api_keys.")
    if role not in ("worker", "admin"):
        raise Failure(
            f"The key in {key_variable} has the role {role}; the worker needs admin or worker."
        )
    if url_key:
        # The worker's URL must not contain the key, because other users can read a command line.
        os.environ[KEY_VARIABLE] = url_key
    # A relay key is a second key that lets the worker send any outbox row, but only to the local
    # node. An admin key works on every node, so it is the better choice in a cluster.
    submits_with_own_key = config.raft.enabled and role == "admin"
    if not submits_with_own_key:
        issue_relay_key()


def issue_relay_key() -> None:
    """Generates a relay key, and exports it to the child processes that start afterwards.

    An app can write tasks to an outbox, which is a table in its database. The worker relays these
    tasks to the broker. It uses the relay key for that, because its own key may not allow submits.
    """
    os.environ[RELAY_KEY_VARIABLE] = secrets.token_urlsafe()
