"""Values as people write them: the key gets what was meant, or the mistake names the cause."""

from ipaddress import IPv4Network
from pathlib import Path
from typing import Any

import pytest

from cluster.config import Config, ConfigError, load_config
from cluster.config.load import load_layers
from cluster.config.sources import parse_yaml
from cluster.replication.peers.trust import SharedSecrets
from taskq.text.encoding import decode

LOCAL = {"broker.host": "127.0.0.1"}


def load(text: str = "", env: dict[str, str] | None = None) -> Config:
    return load_layers(parse_yaml(text, "taskq.yaml"), env or {}, {})


def written(path: str, value: str, *, env: bool = False) -> Any:
    """What a key holds when the value stands in the file, or in the environment."""
    group, _, key = path.partition(".")
    if env:
        config = load(env={f"TASKQ_{group}__{key}".upper(): value})
    else:
        config = load(f"{group}:\n  {key}: {value}\n")
    return getattr(getattr(config, group), key)


def mistakes(text: str = "", env: dict[str, str] | None = None) -> list[str]:
    with pytest.raises(ConfigError) as raised:
        load(text, env)
    return [str(mistake) for mistake in raised.value.mistakes]


@pytest.mark.parametrize("env", [False, True])
@pytest.mark.parametrize(
    ("path", "value", "expected"),
    [
        ("api.trusted_proxies", "[10.0.0.0/8]", (IPv4Network("10.0.0.0/8"),)),
        ("broker.port", "0100", 100),
        ("broker.port", "07000", 7000),
        ("broker.port", "'7000'", 7000),
        ("broker.port", "“7000”", 7000),
        ("broker.max_connections", "1_000", 1000),
        ("broker.max_connections", "1e3", 1000),
        ("broker.queue_depth_threshold", "1e+06", 1_000_000),
        ("broker.queue_bytes_threshold", "1.073741824e+09", 2**30),
        ("broker.queue_bytes_threshold", "1\u00a0GiB", 2**30),
        ("broker.queue_bytes_threshold", "1Gi", 2**30),
        ("broker.queue_bytes_threshold", "1 gb", 10**9),
        ("broker.worker_lease_timeout_secs", "90s", 90),
        ("broker.worker_lease_timeout_secs", "1m 30s", 90),
        ("broker.worker_lease_timeout_secs", "1:30", 90),
        ("persistence.completed_task_retention_days", "36 hours", 1.5),
        ("persistence.wal_sync_interval_ms", "0.1s", 100),
        ("persistence.durability", "FSYNC", "fsync"),
        ("persistence.auto_compact", "Off", False),
        ("monitoring.log_level", "'Warning'", "warning"),
        ("raft.node_id", "007", "007"),
        ("raft.node_id", "no", "no"),
        ("raft.node_id", "2026-12-18", "2026-12-18"),
        ("raft.node_id", "1e3", "1e3"),
        ("broker.host", "'[::1]'", "::1"),
        ("broker.host", "[::1]", "::1"),
        ("broker.host", "::", "::"),
        ("broker.advertise", "[2001:DB8::1]:6379", "[2001:DB8::1]:6379"),
        ("broker.advertise", "'[::1]:6379'", "[::1]:6379"),
        ("persistence.data_dir", "'./~/x'", Path("./~/x")),
    ],
)
def test_what_was_meant(path: str, value: str, expected: Any, env: bool) -> None:
    assert written(path, value, env=env) == expected


@pytest.mark.parametrize(
    ("path", "value", "words"),
    [
        ("broker.port", "22:22", "broker.port = 22:22 (taskq.yaml line 2): must be a port"),
        ("broker.max_connections", "1.000", "write the number without separators; must be"),
        ("broker.max_connections", "1,000,000", "write the number without separators"),
        ("broker.connection_timeout_secs", "1,5", "use a decimal point, not a comma"),
        (
            "broker.queue_bytes_threshold",
            "1G",
            "the unit must be KB, MB, GB, TB (powers of 1000) or KiB",
        ),
        ("persistence.wal_sync_interval_ms", "0.5ms", "from 1 to 10000 (milliseconds)"),
        ("raft.node_id", "node\u20131", "contains U+2013 EN DASH"),
        ("broker.host", "'*'", 'use "::" for all addresses'),
        ("broker.host", "10.0.0.010", "a part of the address begins with 0"),
        ("broker.host", "localhost:7000", "the port is a separate setting"),
        ("broker.advertise", "2001:db8::1:6379", "must be in brackets: [::1]:6379"),
        ("persistence.data_dir", "$HOME/tasks", "variables such as $HOME are not expanded"),
        ("persistence.data_dir", "off", "a boolean, not a path"),
        ("persistence.data_dir", "~nobody-of-that-name/x", "home folder is unknown"),
    ],
)
def test_what_cannot_be_told_names_its_cause(path: str, value: str, words: str) -> None:
    group, _, key = path.partition(".")
    (found,) = mistakes(f"{group}:\n  {key}: {value}\n")
    assert words in found


def test_digits_are_a_secret_like_any_other() -> None:
    for secret in ("0123456789012345678", "12345678901234567890", "1234567890123456.10"):
        held = written("raft.secret", secret)
        assert held.get_secret_value() == secret


def test_spaces_of_a_secret_are_kept() -> None:
    held = written("raft.secret", '"a\u00a0secret\twith spaces"')
    assert held.get_secret_value() == "a\u00a0secret\twith spaces"


@pytest.mark.lengthy
@pytest.mark.parametrize(
    "given",
    [
        '"at least sixteen charact\u00e9rs"',
        "at least sixteen charact\u00e9rs\r\n",
        "at least sixteen characte\u0301rs",
    ],
)
def test_nodes_share_a_secret_that_came_to_them_by_different_ways(given: str) -> None:
    secret = load(env={"TASKQ_RAFT__SECRET": given}).raft.secret
    assert secret is not None
    assert secret.get_secret_value() == given, "as nodes of earlier versions take it"
    first, second = SharedSecrets(given).keys
    assert (second,) == SharedSecrets("at least sixteen charact\u00e9rs").keys
    assert first != second


def test_what_is_left_of_a_secret_is_no_secret_where_it_is_short() -> None:
    assert len(SharedSecrets('"              "').keys) == 1


@pytest.mark.parametrize("variable", ["TASKQ_RAFT__SECRET", "TASKQ_WEBHOOKS__SECRET"])
@pytest.mark.parametrize(
    "secret", ["${SECRET_OF_THE_CLUSTER}", "$SECRET_OF_THE_CLUSTER", "$(cat SECRET_OF_THE_CLUSTER)"]
)
def test_a_secret_that_is_the_name_of_a_variable_is_refused(variable: str, secret: str) -> None:
    with pytest.raises(ConfigError, match="looks like a variable") as refused:
        load(env={variable: secret})
    assert "SECRET_OF" not in str(refused.value)


@pytest.mark.parametrize("secret", ["k8$Qz(v1N0p$aW7x2Lr9", "$Qzv1N0paW7x2Lr9tB4e"])
def test_a_random_secret_may_have_a_dollar_sign(secret: str) -> None:
    env = {"TASKQ_RAFT__SECRET": secret, "TASKQ_BROKER__HOST": "127.0.0.1"}
    assert load(env=env).warnings() == []


@pytest.mark.parametrize(
    "text",
    [
        "broker:\n  max-connections: 7\n",
        "Broker:\n  MaxConnections: 7\n",
        "broker:\n  maxConnections: 7\n",
        "broker:\r\n\tmax_connections:\t7\r\n",
        "\ufeffbroker:\n\u00a0\u00a0max_connections:\u00a07\u200b\n",
        "broker.max_connections: 7\n",
        '{"broker":\n\t{"max_connections": 7}}\n',
    ],
)
def test_names_and_lines_as_people_write_them(text: str) -> None:
    assert load(decode(text.encode())).broker.max_connections == 7


def test_names_in_the_environment() -> None:
    for name in (
        "taskq_broker__max_connections",
        "TASKQ_BROKER__MAX-CONNECTIONS",
        "\ufeffTASKQ_BROKER__MAX_CONNECTIONS",
    ):
        assert load(env={name: "7"}).broker.max_connections == 7


def test_one_key_under_two_names_is_a_mistake() -> None:
    (found,) = mistakes("broker:\n  max_connections: 7\n  max-connections: 8\n")
    assert found == "broker.max_connections (taskq.yaml line 3): also set by taskq.yaml line 2"
    assert "also set by" in mistakes("broker.port: 7\nbroker:\n  port: 8\n")[0]


def test_a_part_of_a_key_that_comes_twice_is_a_mistake() -> None:
    text = "auth:\n  api_keys:\n  - role: admin\n    role: worker\n"
    assert mistakes(text)[0] == "auth.api_keys[0].role (taskq.yaml line 4): already set in line 3"


def test_what_groups_have_in_common_is_written_once() -> None:
    text = "api: &files\n  cert_file: a\n  key_file: b\n  enable_tls: yes\n"
    raft = "raft:\n  cert_file: a\n  <<: {key_file: c, ca_file: d}\n  key_file: b\n"
    config = load(text + raft)
    assert (str(config.raft.key_file), str(config.raft.ca_file)) == ("b", "d")


@pytest.mark.parametrize(
    ("value", "line"),
    [("{::}", 2), ("@abc", 2), ("*", 2), ("a: b", 2), ("!abcdef ghi", 2)],
)
def test_a_value_that_needs_quotes(value: str, line: int) -> None:
    (found,) = mistakes(f"broker:\n  host: {value}\n")
    assert found.startswith(f"file taskq.yaml line {line}: is not valid YAML")
    assert found.endswith('put the value in quotes, such as queues: "*"')
    assert "abcdef" not in found


def test_the_home_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    for env in (False, True):
        assert written("persistence.data_dir", "~/tasks", env=env) == tmp_path / "home/tasks"
        assert written("persistence.data_dir", '"~/tasks"', env=env) == tmp_path / "home/tasks"
    (tmp_path / "~/tasks").mkdir(parents=True)  # where an earlier version kept them
    (found,) = mistakes("persistence:\n  data_dir: ~/tasks\n")
    assert (
        f"expands to {tmp_path}/home/tasks, but an earlier version created a folder with"
        f" this literal name in {tmp_path}" in found
    )
    assert written("persistence.data_dir", "./~/tasks") == Path("~/tasks")


def test_a_file_that_sets_nothing_is_told(tmp_path: Path) -> None:
    file = tmp_path / "taskq.yaml"
    file.write_text("# broker:\n")
    assert f"{file} contains no settings" in load_config(file, {}, LOCAL).warnings()[0]


def test_a_path_that_the_locale_cannot_write(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.fsencode", lambda path: str(path).encode("ascii"))
    with pytest.raises(ConfigError, match=r"persistence\.data_dir.*LC_ALL=C\.UTF-8"):
        load_config(None, {}, {"persistence.data_dir": "/srv/zürich"})
