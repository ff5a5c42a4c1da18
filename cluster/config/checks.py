"""Checks combinations of settings, after each setting has been validated on its own.

`cross_check` finds contradictions, which prevent the node from starting. `warnings_of` finds risky
settings, which are only logged. A setting is identified by its path, such as `broker.port`.
"""

import ipaddress
import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

from cluster.config.mistakes import Mistake
from cluster.config.places import join_address
from cluster.listening import EVERY_IPV4, has_ipv6_alone

if TYPE_CHECKING:
    from cluster.config.model import Config

# The result of `Config.source` for a setting that was not set anywhere.
DEFAULT = "default"


def cross_check(config: Config) -> list[Mistake]:
    """Returns a `Mistake` for every contradiction between settings."""
    checks = (
        _check_ports,
        _check_mount,
        _check_raft,
        _check_raft_authentication,
        _check_secrets,
        _check_members,
        _check_tls,
        _check_auth,
        _check_webhooks,
        _check_worker,
    )
    return [mistake for check in checks for mistake in check(config)]


def is_open(host: str) -> bool:
    """Returns whether other machines may be able to reach a port that is bound to `host`.

    Host names are not resolved. Every name except "localhost" counts as reachable.
    """
    if host.lower() == "localhost":
        return False
    try:
        return not ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return True


def is_protected(config: Config, host_key: str = "broker.host") -> bool:
    """Returns whether a port for clients is in protected mode, and so serves only loopback peers.

    `host_key` names the setting that the port takes its host from. An operator who has set it has
    decided who may connect.
    """
    has_credentials = config.auth.enabled or config.api.client_ca_file is not None
    return not has_credentials and config.source(host_key) == DEFAULT


def _check_ports(config: Config) -> Iterator[Mistake]:
    """Reports ports that are used twice. Port 0 means any free port, so it never conflicts."""
    ports = {
        "broker.port": config.broker.port,
        "monitoring.prometheus_port": config.monitoring.prometheus_port,
    }
    if config.raft.enabled:
        ports["raft.port"] = config.raft.port
    # A conflict with the default REST or gRPC port is not an error. The node logs that the port is
    # in use, and starts without that API.
    if config.api.enable_rest and config.source("api.rest_port") != DEFAULT:
        ports["api.rest_port"] = config.api.rest_port
    if config.api.enable_grpc and config.source("api.grpc_port") != DEFAULT:
        ports["api.grpc_port"] = config.api.grpc_port
    taken: dict[int, str] = {}
    for path, number in ports.items():
        if number and number in taken:
            reason = f"the same port as {taken[number]}; the ports must differ"
            yield Mistake(path, reason, paths=(path, taken[number], "raft.enabled"))
        taken.setdefault(number, path)


def _check_mount(config: Config) -> Iterator[Mistake]:
    folder = config.persistence.data_dir.resolve()
    mount = config.persistence.expect_mount
    if mount is not None and mount.resolve() not in (folder, *folder.parents):
        reason = f"must be persistence.data_dir ({folder}) or one of its parents"
        paths = ("persistence.expect_mount", "persistence.data_dir")
        yield Mistake("persistence.expect_mount", reason, paths=paths)


def _check_raft(config: Config) -> Iterator[Mistake]:
    raft = config.raft
    if raft.peers and not raft.enabled:
        reason = "requires raft.enabled: true; a single broker has no peers"
        yield Mistake("raft.peers", reason, paths=("raft.peers", "raft.enabled"))
    if raft.enabled and not raft.peers:
        reason = (
            "required with raft.enabled: true: list the founding members, such as"
            " node1=10.0.0.1:6380, node2=10.0.0.2:6380, node3=10.0.0.3:6380"
        )
        yield Mistake("raft.peers", reason, paths=("raft.peers", "raft.enabled"))
    if raft.enabled and raft.others and not raft.port:
        reason = "must be a fixed port, because the other nodes list it in raft.peers"
        yield Mistake("raft.port", reason, paths=("raft.port", "raft.enabled", "raft.peers"))
    if raft.heartbeat_interval_ms * 2 > raft.election_timeout_ms:
        yield Mistake(
            "raft.heartbeat_interval_ms",
            f"must be at most half of raft.election_timeout_ms ({raft.election_timeout_ms}), or"
            " one lost heartbeat causes an election",
            paths=("raft.heartbeat_interval_ms", "raft.election_timeout_ms"),
        )


def _check_raft_authentication(config: Config) -> Iterator[Mistake]:
    raft = config.raft
    files = (raft.cert_file, raft.key_file, raft.ca_file)
    paths = ("raft.cert_file", "raft.key_file", "raft.ca_file")
    if any(files) and not all(files):
        missing = [path for path, file in zip(paths, files, strict=True) if not file]
        reason = "required with the other certificate files of this group"
        yield Mistake(missing[0], reason, paths=paths)
    if raft.previous_secret and not raft.secret:
        reason = "requires raft.secret"
        yield Mistake("raft.previous_secret", reason, paths=("raft.previous_secret", "raft.secret"))
    has_credentials = any(files) or bool(raft.secret)
    if raft.enabled and is_open(config.broker.host) and not has_credentials:
        yield Mistake(
            "raft.enabled",
            "the Raft port would accept unauthenticated connections on broker.host"
            f" {config.broker.host}: set raft.cert_file, raft.key_file and raft.ca_file, or"
            " raft.secret, or listen on 127.0.0.1",
            paths=("raft.enabled", "broker.host", "raft.secret", *paths),
        )


def _check_secrets(config: Config) -> Iterator[Mistake]:
    """Reports a secret that is only $NAME, ${NAME} or $(command), which anybody could guess."""
    for group, secret in (("raft", config.raft.secret), ("webhooks", config.webhooks.secret)):
        text = "" if secret is None else secret.get_secret_value()
        if re.fullmatch(r"\$(\{.*\}|\(.*\)|[A-Z_][A-Z0-9_]*|[a-z_]+)", text):
            yield Mistake(
                f"{group}.secret",
                "looks like a variable, but variables are not expanded here. Put the secret itself"
                f" into TASKQ_{group.upper()}__SECRET",
            )


def _check_members(config: Config) -> Iterator[Mistake]:
    names: set[str] = set()
    addresses: set[tuple[str, int]] = set()
    for peer in config.raft.peers:
        if peer.node_id in names:
            yield Mistake("raft.peers", f"{peer.node_id} is listed twice", paths=("raft.peers",))
        elif (peer.host, peer.port) in addresses:
            reason = f"{join_address(peer.host, peer.port)} is listed for two nodes"
            yield Mistake("raft.peers", reason, paths=("raft.peers",))
        names.add(peer.node_id)
        addresses.add((peer.host, peer.port))


def _check_tls(config: Config) -> Iterator[Mistake]:
    api = config.api
    for path, file in (("api.cert_file", api.cert_file), ("api.key_file", api.key_file)):
        if api.enable_tls and not file:
            yield Mistake(
                path, "required with api.enable_tls: true", paths=(path, "api.enable_tls")
            )
    if not api.enable_tls and (api.cert_file or api.key_file or api.client_ca_file):
        # The operator probably forgot to enable TLS. Serving unencrypted would hide that mistake.
        yield Mistake(
            "api.enable_tls",
            "must be true if certificate files are set",
            paths=("api.enable_tls", "api.cert_file", "api.key_file", "api.client_ca_file"),
        )
    if config.monitoring.enable_tls and not api.enable_tls:
        yield Mistake(
            "monitoring.enable_tls",
            "requires api.enable_tls: true and its certificate",
            paths=("monitoring.enable_tls", "api.enable_tls"),
        )


def _check_auth(config: Config) -> Iterator[Mistake]:
    auth = config.auth
    paths = ("auth.enabled", "auth.api_keys")
    if auth.enabled and not auth.api_keys:
        yield Mistake("auth.api_keys", "auth.enabled: true requires at least one key", paths=paths)
    if auth.api_keys and not auth.enabled:
        yield Mistake("auth.enabled", "must be true if auth.api_keys is set", paths=paths)
    hashes = [key.hash for key in auth.api_keys]
    for position, key in enumerate(auth.api_keys):
        if key.hash in hashes[:position]:
            reason = f"the same key as [{hashes.index(key.hash)}], whose permissions would apply"
            yield Mistake(f"auth.api_keys[{position}]", reason, paths=("auth.api_keys",))


def _check_webhooks(config: Config) -> Iterator[Mistake]:
    if config.webhooks.allowed_hosts and not config.webhooks.secret:
        reason = "required with webhooks.allowed_hosts, because every request is signed"
        yield Mistake(
            "webhooks.secret", reason, paths=("webhooks.secret", "webhooks.allowed_hosts")
        )


def _check_worker(config: Config) -> Iterator[Mistake]:
    worker = config.worker
    if worker.heartbeat_interval_secs * 2 > worker.max_inactivity_secs:
        yield Mistake(
            "worker.heartbeat_interval_secs",
            f"must be at most half of worker.max_inactivity_secs ({worker.max_inactivity_secs:g}),"
            " or one lost heartbeat stops the worker",
            paths=("worker.heartbeat_interval_secs", "worker.max_inactivity_secs"),
        )


def warnings_of(config: Config) -> list[str]:
    """Returns a warning for each setting that is valid but risky."""
    warnings: list[str] = []
    host = config.broker.host
    if is_open(host) and not config.auth.enabled and not is_protected(config):
        warnings.append(
            f"Anyone who can reach {join_address(host, config.broker.port)} can submit and claim"
            " tasks: set auth.enabled and auth.api_keys, or listen on 127.0.0.1 (broker.host)."
        )
    if host == EVERY_IPV4 and has_ipv6_alone():
        warnings.append(
            f"broker.host {host} listens on IPv4 only, and this machine has only an IPv6 address:"
            ' set broker.host to "::" to listen on both.'
        )
    if is_open(host) and config.auth.enabled and not config.api.enable_tls:
        warnings.append(
            f"API keys are sent to {join_address(host, config.broker.port)} unencrypted: set"
            " api.enable_tls, api.cert_file and api.key_file."
        )
    if config.raft.enabled and len(config.raft.others) == 1:
        warnings.append(
            "raft.peers defines a cluster of two nodes, which stops if either fails. Use three"
            " nodes to tolerate one failure."
        )
    if config.persistence.durability == "interval":
        warnings.append(
            "persistence.durability is interval: a crash or a power failure may lose changes that"
            f" were acknowledged in the last {config.persistence.wal_sync_interval_ms} ms."
        )
    return warnings
