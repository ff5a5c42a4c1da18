"""Protected mode: which peers count as local, and which settings end it."""

import pytest

from cluster.config import Config, load_config
from cluster.config.checks import is_protected
from cluster.exposure import is_loopback
from cluster.place import place_of_rest
from taskq.client.network.credential import hash_of

KEYS = {"auth.enabled": True, "auth.api_keys": f"[{{role: admin, hash: '{hash_of('key')}'}}]"}
TLS = {"api.enable_tls": True, "api.cert_file": "node.pem", "api.key_file": "node.key"}


def config_of(settings: dict[str, object]) -> Config:
    return load_config(None, {}, settings)


@pytest.mark.parametrize("host", ["127.0.0.1", "127.8.9.10", "::1", "::ffff:127.0.0.1"])
def test_loopback_addresses_are_local(host: str) -> None:
    assert is_loopback((host, 5000))


@pytest.mark.parametrize(
    "host", ["10.0.0.1", "0.0.0.0", "::", "::ffff:10.0.0.1", "fe80::1%eth0", "::127.0.0.1", "x"]
)
def test_other_addresses_are_not_local(host: str) -> None:
    assert not is_loopback((host, 5000, 0, 0))


def test_a_peer_without_an_address_is_not_local() -> None:
    assert not is_loopback(None)


@pytest.mark.parametrize(
    ("settings", "protects_client_port", "protects_gateway"),
    [
        ({}, True, True),
        ({"broker.advertise": "taskq1.example.com:6379"}, True, True),
        ({"raft.enabled": True, "raft.secret": "s" * 32, "raft.peers": "node1=a:6380"}, True, True),
        ({"monitoring.host": "0.0.0.0"}, True, True),
        (TLS, True, True),
        ({"api.host": "0.0.0.0"}, True, False),
        ({"broker.host": "0.0.0.0"}, False, False),
        ({"broker.host": "::"}, False, False),
        (KEYS, False, False),
        ({**TLS, "api.client_ca_file": "ca.pem"}, False, False),
    ],
)
def test_only_credentials_or_a_chosen_host_end_protected_mode(
    settings: dict[str, object], protects_client_port: bool, protects_gateway: bool
) -> None:
    config = config_of(settings)
    assert is_protected(config) == protects_client_port
    assert is_protected(config, place_of_rest(config).host_key) == protects_gateway
