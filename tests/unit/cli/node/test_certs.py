"""`taskq certs`: what it writes, prints and refuses. No port is asked here."""

import json
import shlex
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import yaml

from cluster.certificates.certificate import read_certificates
from cluster.certificates.port_certificates import PortCertificates, PortFiles
from cluster.config import load_config
from taskq.client.network.address import parse_url
from tests.unit.cli.documented import check

NODES = ["--node", "node1=localhost,127.0.0.1", "--node", "node2=::1"]


def init(taskq: Any, folder: Path, *arguments: str) -> Any:
    return json.loads(taskq("certs", "init", str(folder), *arguments, "--json").stdout)


def test_what_is_made_works_together(taskq: Any, tmp_path: Path) -> None:
    folder = tmp_path / "a folder"
    made = check("certs init", init(taskq, folder, *NODES, "--client", "mailer"))
    for one in made["nodes"]:
        files = PortFiles(
            "raft", *(Path(one[key]) for key in ("cert_file", "key_file")), Path(made["ca_file"])
        )
        assert PortCertificates(files, dials=True).client is not None
    (url,) = made["urls"]
    target = parse_url(url)
    assert [str(one) for one in target.addresses] == ["localhost:6379", "[::1]:6379"]
    context = ssl.create_default_context(cafile=target.files.ca_file)
    assert target.files.cert_file
    context.load_cert_chain(target.files.cert_file, target.files.key_file)
    assert sorted(path.name for path in folder.iterdir()) == [
        *("ca.key", "ca.pem", "mailer.key", "mailer.pem"),
        *("node1.key", "node1.pem", "node2.key", "node2.pem"),
    ]
    assert {path.stat().st_mode & 0o777 for path in folder.iterdir()} == {0o600}
    assert folder.stat().st_mode & 0o777 == 0o700


def test_the_settings_that_it_prints_can_be_used(taskq: Any, tmp_path: Path) -> None:
    text = taskq("certs", "init", str(tmp_path), *NODES, "--client", "c").stdout
    _, first, second = text.split("# node")
    for number, part in enumerate((first, second), 1):
        settings = yaml.safe_load(f"# node{part}")
        given = {
            f"{group}.{key}": path for group, keys in settings.items() for key, path in keys.items()
        }
        config = load_config(None, {}, given)
        assert config.api.enable_tls
        assert config.api.cert_file == config.raft.cert_file == tmp_path / f"node{number}.pem"
        assert config.api.client_ca_file == config.raft.ca_file == tmp_path / "ca.pem"
    assert (
        f"export TASKQ_URL='taskqs://localhost,[::1]?ca_file={tmp_path}/ca.pem&cert_file=" in text
    )


def test_nothing_is_overwritten_and_the_authority_stays(taskq: Any, tmp_path: Path) -> None:
    init(taskq, tmp_path, "--node", "node1=h")
    before = {path: path.read_bytes() for path in tmp_path.iterdir()}
    outcome = taskq("certs", "init", str(tmp_path), *NODES)
    assert outcome.exit_code == 1
    assert "node1.pem" in outcome.stderr
    assert "already exists; nothing was changed" in outcome.stderr
    assert {path: path.read_bytes() for path in tmp_path.iterdir()} == before
    made = init(taskq, tmp_path, "--node", "node2=h", "--client", "c")
    assert not made["new_authority"]
    assert all(path.read_bytes() == content for path, content in before.items())


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        ([], "--node NODE_ID=HOST"),
        (["--node", "node1"], "expected NODE_ID=HOST"),
        (["--node", "node1="], "expected NODE_ID=HOST"),
        (["--node", "no de=h"], "expected NODE_ID=HOST"),
        (["--node", "n=h", "--node", "n=g"], "n is specified twice"),
        (["--client", "../x"], "must be 1 to 64"),
        (["--node", "n=h", "--days", "0"], "1<=x<=3650"),
        (["--node", "n=a b"], "neither a host name nor an address"),
        (["--node", "n=h", "--client", "n"], "n: names must be unique"),
        (["--client", "ca"], "ca: names must be unique"),
    ],
)
def test_what_makes_no_sense(taskq: Any, tmp_path: Path, arguments: list[str], words: str) -> None:
    folder = tmp_path / "certs"
    outcome = taskq("certs", "init", str(folder), *arguments)
    assert outcome.exit_code in (1, 2)
    assert words in outcome.stderr.replace("\n", " ")
    assert not folder.exists()


def test_show_says_what_a_file_says(taskq: Any, tmp_path: Path) -> None:
    init(taskq, tmp_path, *NODES, "--days", "30")
    path = tmp_path / "node1.pem"
    shown = check("certs show", json.loads(taskq("certs", "show", str(path), "--json").stdout))
    (one,) = shown["certificates"]
    assert (one["names"], one["uses"]) == (
        ["node1", "localhost", "127.0.0.1"],
        ["server", "client"],
    )
    assert 29.9 < one["days_left"] <= 30
    text = taskq("certs", "show", str(path)).stdout
    assert "CN=node1" in text
    assert "29 days" in text
    assert "signing certificates" in taskq("certs", "show", str(tmp_path / "ca.pem")).stdout


@pytest.mark.parametrize(
    ("target", "words"),
    [("ca.key", "contains no certificate"), ("nowhere:port", "neither a file nor HOST:PORT")],
)
def test_show_where_there_is_none(taskq: Any, tmp_path: Path, target: str, words: str) -> None:
    init(taskq, tmp_path, *NODES)
    target = str(tmp_path / target) if "." in target else target
    outcome = taskq("certs", "show", target)
    assert (outcome.exit_code, words in outcome.stderr) == (1, True), outcome.stderr


def test_renew_replaces_one_or_all_and_keeps_what_they_are_for(taskq: Any, tmp_path: Path) -> None:
    init(taskq, tmp_path, *NODES, "--client", "mailer", "--days", "1")
    (tmp_path / "node1.key").chmod(0o640)
    before = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
    old = {path: read_certificates(path)[0] for path in tmp_path.glob("*.pem")}

    def changed() -> set[str]:
        return {one.name for one in tmp_path.iterdir() if one.read_bytes() != before[one.name]}

    assert taskq("certs", "renew", str(tmp_path), "node1", "node3").exit_code == 1
    assert not changed()
    advice = taskq("certs", "init", str(tmp_path), *NODES[:2]).stderr.split("`")[1]
    assert taskq(*shlex.split(advice)[1:]).exit_code == 0
    assert changed() == {"node1.pem", "node1.key"}
    check("certs renew", json.loads(taskq("certs", "renew", str(tmp_path), "--json").stdout))
    assert changed() == before.keys() - {"ca.pem", "ca.key"}
    for path, was in old.items():
        (now,) = read_certificates(path)
        assert (now.subject, now.names, now.uses) == (was.subject, was.names, was.uses)
        assert now.not_after > datetime.now(UTC) + timedelta(days=364)
    assert (tmp_path / "node1.key").stat().st_mode & 0o777 == 0o640
    files = (tmp_path / name for name in ("node1.pem", "node1.key", "ca.pem"))
    assert PortCertificates(PortFiles("raft", *files, named="node1"), dials=True).client  # type: ignore[arg-type, misc]


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["renew"], "has no ca.pem and ca.key"),
        (["secret"], "--namespace"),
        (["secret", "--namespace", "My.Shop"], "must be 1 to 63 characters"),
        (["secret", "--namespace", "shop", "--host", "a:1"], "neither a host name nor an address"),
        (["secret", "--namespace", "shop", "--trust", __file__], "contains no certificate"),
    ],
)
def test_a_mistake_makes_no_authority(
    taskq: Any, tmp_path: Path, arguments: list[str], words: str
) -> None:
    outcome = taskq("certs", *arguments, str(tmp_path / "certs"))
    assert outcome.exit_code in (1, 2)
    assert words in outcome.stderr.replace("\n", " ")
    assert not any(tmp_path.iterdir())


def test_an_authority_that_was_saved_as_utf_16_still_signs(taskq: Any, tmp_path: Path) -> None:
    init(taskq, tmp_path, *NODES)
    for path in (tmp_path / "ca.pem", tmp_path / "ca.key"):
        path.write_text(path.read_text(), "utf-16", newline="\r\n")
    init(taskq, tmp_path, "--client", "mailer")
    assert len(read_certificates(tmp_path / "mailer.pem")) == 1
