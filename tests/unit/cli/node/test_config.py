"""`taskq config --check`: says of the files of certificates what a node would say."""

import json
from pathlib import Path
from typing import Any

import pytest
import yaml

from cluster.certificates.authority import Authority


@pytest.fixture
def certs(tmp_path: Path) -> Path:
    """An authority's certificate and the pairs of two nodes."""
    authority = Authority.new()
    (tmp_path / "ca.pem").write_bytes(authority.pair.certificate)
    for name in ("node1", "node2"):
        pair = authority.issue_node(name, ("127.0.0.1",), 30)
        (tmp_path / f"{name}.pem").write_bytes(pair.certificate)
        (tmp_path / f"{name}.key").write_bytes(pair.key)
    return tmp_path


def raft(certs: Path, cert: str = "node1.pem", key: str = "node1.key") -> dict[str, Any]:
    files = {"cert_file": cert, "key_file": key, "ca_file": "ca.pem"}
    settings = {name: str(certs / file) for name, file in files.items()}
    return {"raft": {"enabled": True, "peers": ["node1=10.0.0.1:6380"], **settings}}


def api(certs: Path, cert: str = "node1.pem", key: str = "node1.key") -> dict[str, Any]:
    files = {"cert_file": str(certs / cert), "key_file": str(certs / key)}
    return {"api": {"enable_tls": True, **files}}


def checked(taskq: Any, certs: Path, settings: dict[str, Any], *options: str) -> Any:
    file = certs / "taskq.yaml"
    file.write_text(yaml.safe_dump(settings))
    return taskq("config", "--config", str(file), *options)


def test_files_that_fit_can_be_used(taskq: Any, certs: Path) -> None:
    shown = checked(taskq, certs, raft(certs) | api(certs), "--check")
    assert (shown.exit_code, shown.stdout) == (0, "The configuration is valid.\n"), shown.output


@pytest.mark.parametrize(
    ("make", "files", "words"),
    [
        (raft, ("nowhere.pem", "node1.key"), "raft.cert_file: {}/nowhere.pem: No such file"),
        (raft, ("node1.pem", "node2.key"), "raft.key_file: {0}/node2.key is not the key of {0}/"),
        (raft, ("node2.pem", "node2.key"), "raft.cert_file: {}/node2.pem is for node2,"),
        (api, ("nowhere.pem", "node1.key"), "api.cert_file: {}/nowhere.pem: No such file"),
        (api, ("node1.pem", "node2.key"), "api.key_file: {0}/node2.key is not the key of {0}/"),
    ],
)
def test_files_that_a_node_refuses(
    taskq: Any, certs: Path, make: Any, files: tuple[str, str], words: str
) -> None:
    failed = checked(taskq, certs, make(certs, *files), "--check")
    assert (failed.exit_code, failed.stdout) == (1, ""), failed.output
    said = f"The certificates cannot be used: {words.format(certs)}"
    assert failed.stderr.startswith(said), failed.stderr
    error = json.loads(checked(taskq, certs, make(certs, *files), "--check", "--json").stdout)
    assert error["error"]["message"].startswith(said)


def test_everything_that_is_wrong_with_the_files_is_told_at_once(taskq: Any, certs: Path) -> None:
    (certs / "ca.pem").write_bytes((certs / "ca.pem").read_bytes()[:99])
    settings = raft(certs, "node2.pem", "nowhere.key") | api(certs, "node1.key", "node1.pem")
    failed = checked(taskq, certs, settings, "--check")
    assert failed.stderr.removeprefix("The certificates cannot be used: ").split("; ") == [
        f"raft.cert_file: {certs}/node2.pem is for node2, 127.0.0.1",
        "it must be for node1",
        f"raft.key_file: {certs}/nowhere.key: No such file or directory",
        f"raft.ca_file: {certs}/ca.pem contains a damaged certificate",
        f"api.cert_file: {certs}/node1.key contains no certificate (PEM), but PRIVATE KEY",
        f"api.key_file: {certs}/node1.pem contains no private key (PEM), but CERTIFICATE\n",
    ]


def test_values_are_shown_where_the_files_are_not(taskq: Any, certs: Path) -> None:
    """As on the desk of who writes the file."""
    shown = checked(taskq, certs, raft(certs, "nowhere.pem"), "--json")
    assert shown.exit_code == 0, shown.output
    assert str(certs / "nowhere.pem") in shown.stdout
