"""One certificate for all nodes, as cert-manager writes it: who counts as a node, and renewals."""

import base64
import json
import ssl
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from click.testing import CliRunner
from cryptography.x509.oid import ExtendedKeyUsageOID
from structlog.testing import capture_logs

from cluster.certificates.care import CertificateCare
from cluster.certificates.errors import CertificatesRefused
from cluster.certificates.secret import hosts_of
from cluster.config import load_config
from cluster.config_translation import group_of
from cluster.gateway.grpc.certificates import GrpcCertificates
from cluster.replication.peers.trust import Trust
from cluster.watched_files import WatchedFiles
from taskq.cli.node.certs import certs_command
from taskq.client.network.tls import ClientTls, TlsFiles
from tests.integration.tls.secret import KEYS, Issuer, Secret, mount, raft_settings
from tests.unit.cli.documented import check

NAMES = hosts_of("taskq", "shop")
ROOT = Issuer("root")
Node = Callable[[str, Secret], Trust]


@pytest.fixture
def node(tmp_path: Path) -> Node:
    """Makes the trust of a pod with a Secret. The volume is `tmp_path / node_id`."""

    def make(node_id: str, secret: Secret) -> Trust:
        settings = {
            "raft.enabled": True,
            "raft.node_id": node_id,
            "raft.advertise": f"{node_id}.taskq-peers:6380",
            "broker.advertise": f"{node_id}.taskq-peers.shop.svc:6379",
            "raft.peers": ",".join(f"taskq-{n}=taskq-{n}.taskq-peers:6380" for n in range(3)),
            **raft_settings(mount(tmp_path / node_id, secret)),
        }
        group = group_of(load_config(None, {}, settings))
        assert group is not None
        return group.trust

    return make


def shake(client: Any, server: Any, host: str | None = None) -> list[ssl.SSLObject]:
    here, there = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [client.wrap_bio(here, there, False, host), server.wrap_bio(there, here, True)]
    for end in ends * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return ends


def accepts(own: Trust, peer: Trust, node_id: str) -> bool:
    """Whether `own` takes `peer` for that node, whichever of them connects."""
    dialling = shake(own.client_context, peer.server_context)[0]
    accepting = shake(peer.client_context, own.server_context)[1]
    (answer,) = {own.certifies(end, node_id) for end in (dialling, accepting)}
    return answer


def shown(tmp_path: Path, secret: Secret) -> ssl.SSLContext:
    """The context of a client with that Secret."""
    ca, cert, key = (
        str(mount(tmp_path / "client", secret) / name) for name in ("ca.crt", "tls.crt", "tls.key")
    )
    context = ClientTls(TlsFiles(ca, cert, key), TlsFiles(), {}).context()
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    return context


FORMS: dict[str, Callable[[], Secret]] = {
    **{name: lambda name=name: ROOT.secret(NAMES, algorithm=name) for name in KEYS},  # type: ignore[misc]
    "PKCS#8": lambda: ROOT.secret(NAMES, algorithm="RSA", pkcs8=True),
    "intermediate": lambda: Issuer("below", ROOT).secret(NAMES),
    "no root": lambda: Issuer("below", ROOT, knows_root=False).secret(NAMES),
    "bundle": lambda: ROOT.secret(NAMES) | {"ca.crt": Issuer("other").pem + b"\n" + ROOT.pem},
    "long names only": lambda: ROOT.secret(["*.taskq-peers.shop.svc"]),
}


@pytest.mark.lengthy
@pytest.mark.parametrize("form", FORMS)
def test_any_number_of_nodes_and_their_clients_use_one_secret(
    node: Node, tmp_path: Path, form: str
) -> None:
    secret = FORMS[form]()
    first, later = node("taskq-0", secret), node("taskq-7", secret)
    assert accepts(first, later, "taskq-7")
    assert accepts(later, first, "taskq-0")
    client, _ = shake(shown(tmp_path, secret), later.server_context, "taskq-7.taskq-peers.shop.svc")
    assert client.getpeercert()


@pytest.mark.lengthy
@pytest.mark.parametrize(
    "names",
    [
        ["mailer"],
        ["taskq-1"],
        ["taskq-1.taskq-peers", "taskq-1.taskq-peers.shop.svc"],
        ["taskq", "taskq.shop.svc", "localhost"],
        ["*.shop.svc", "*.workers.shop.svc"],
        hosts_of("taskq", "another-namespace"),
    ],
)
def test_other_certificates_of_the_authority_are_no_node(
    node: Node, tmp_path: Path, names: list[str]
) -> None:
    own = node("taskq-0", ROOT.secret(NAMES))
    client = shown(tmp_path, ROOT.secret(names))
    client.check_hostname = False
    _, end = shake(client, own.server_context)
    assert not own.certifies(end, "taskq-1")
    assert not own.certifies(end, "mailer")


def test_a_certificate_for_one_node_proves_its_id_even_with_a_wildcard(node: Node) -> None:
    first, second = (node(one, ROOT.secret([one, *NAMES])) for one in ("taskq-0", "taskq-1"))
    assert accepts(first, second, "taskq-1")
    assert not accepts(first, second, "taskq-2")
    assert not accepts(first, node("taskq-2", ROOT.secret(NAMES)), "taskq-2")


@pytest.mark.parametrize(
    ("secret", "words"),
    [
        (ROOT.secret(["taskq"]), r"must be for taskq-0, or for \*\.taskq-peers or \*.*share it"),
        (ROOT.secret(["taskq-1", *NAMES]), "must be for taskq-0$"),
        (ROOT.secret(NAMES, usages=[ExtendedKeyUsageOID.SERVER_AUTH]), "and client auth"),
        (ROOT.secret(NAMES, starts_in=timedelta(days=-91)), r": \*\.taskq-peers: expired"),
        (ROOT.secret(NAMES) | {"ca.crt": b""}, "Not every issuer of cert-manager writes ca.crt"),
        ({name: one for name, one in ROOT.secret(NAMES).items() if name != "ca.crt"}, "Not every"),
    ],
)
def test_a_secret_that_cannot_work_is_explained(node: Node, secret: Secret, words: str) -> None:
    with pytest.raises(CertificatesRefused, match=words):
        node("taskq-0", secret)


def test_pods_with_the_old_and_the_renewed_secret_accept_each_other(node: Node) -> None:
    old = node("taskq-0", ROOT.secret(NAMES))
    for issuer in (ROOT, Issuer("root", key=ROOT.key)):
        new = node("taskq-1", issuer.secret(NAMES))
        assert accepts(old, new, "taskq-1")
        assert accepts(new, old, "taskq-0")


def test_a_certificate_from_a_clock_ahead_is_loaded_when_its_time_comes(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    port = node("taskq-0", ROOT.secret(NAMES)).certificates
    watched = WatchedFiles(Mock())
    CertificateCare(Mock(), None, port).start(watched)
    mount(tmp_path / "taskq-0", ROOT.secret(NAMES))
    behind = Mock(now=lambda _: datetime.now(UTC) - timedelta(minutes=1))

    def logged() -> list[str]:
        with capture_logs() as lines:
            for _ in range(4):
                watched.start()
        return [line.get("why", line["event"]) for line in lines]

    with monkeypatch.context() as patch:
        patch.setattr("cluster.certificates.port_certificates.datetime", behind)
        (why,) = logged()
    assert "not valid before" in why
    assert logged() == ["the certificates were reloaded"]


def test_a_short_lived_certificate_is_reported_when_its_renewal_is_overdue(node: Node) -> None:
    port = node("taskq-0", ROOT.secret(NAMES, days=1)).certificates
    for hours, count in ((17, 0), (19, 1)):
        now = datetime.now(UTC) + timedelta(hours=hours)
        with capture_logs() as lines:
            CertificateCare(Mock(), None, port, Mock(return_value=now)).warn()
        assert len(lines) == count


@pytest.mark.parametrize(("algorithm", "kinds"), [("Ed25519", ["Ed25519"]), ("ECDSA", [])])
def test_a_key_that_grpc_clients_refuse_is_reported(
    node: Node, algorithm: str, kinds: list[str]
) -> None:
    port = node("taskq-0", ROOT.secret(NAMES, algorithm=algorithm)).certificates
    assert port is not None
    with capture_logs() as lines:
        GrpcCertificates(port)
    assert [line["kind"] for line in lines] == kinds


# --- taskq certs secret ---------------------------------------------------------------------------


def certs(*arguments: object) -> Any:
    done = CliRunner().invoke(certs_command, [*map(str, arguments), "--json"])
    assert done.exit_code == 0, done.output
    return json.JSONDecoder().raw_decode(done.stdout)[0]  # click 8.1 appends standard error


def printed(folder: Path, *more: object) -> Secret:
    manifest = check("certs secret", certs("secret", folder, "--namespace", "shop", *more))
    assert manifest["metadata"] == {"name": "taskq-tls", "namespace": "shop"}
    return {name: base64.b64decode(text) for name, text in manifest["data"].items()}


def test_the_command_makes_a_secret_and_renews_it(node: Node, tmp_path: Path) -> None:
    old, new = printed(tmp_path / "certs"), printed(tmp_path / "certs", "--host", "q.example.org")
    assert sorted(old) == ["ca.crt", "tls.crt", "tls.key"]
    assert old["tls.key"] != new["tls.key"]
    renewed = node("taskq-8", new)
    assert accepts(node("taskq-0", old), renewed, "taskq-8")
    for host in ("taskq", "taskq.shop.svc.cluster.local", "localhost", "q.example.org"):
        assert shake(shown(tmp_path, old), renewed.server_context, host)[0].getpeercert()


@pytest.mark.lengthy
def test_the_authority_is_replaced_in_steps_that_overlap(node: Node, tmp_path: Path) -> None:
    old, new = tmp_path / "old", tmp_path / "new"
    first, last = printed(old), printed(new)
    steps = [first, printed(old, "--trust", new / "ca.pem")]
    steps += [printed(new, "--trust", old / "ca.pem"), last]
    for before, after in pairwise(steps):
        assert accepts(node("taskq-0", before), node("taskq-1", after), "taskq-1")
    with pytest.raises(ssl.SSLError):
        accepts(node("taskq-0", first), node("taskq-1", last), "taskq-1")


def test_nodes_change_from_their_own_certificates_one_by_one(node: Node, tmp_path: Path) -> None:
    folder = tmp_path / "certs"
    certs("init", folder, "--client", "mailer", *(f"--node=taskq-{n}=h{n}" for n in range(3)))
    secret = printed(folder)
    assert not {"ca.key", "mailer.key"} & secret.keys()
    files = {"tls.crt": "taskq-0.pem", "tls.key": "taskq-0.key", "ca.crt": "ca.pem"}
    old = node("taskq-0", {name: secret[key] for name, key in files.items()})
    new = node("taskq-2", secret)
    assert accepts(old, new, "taskq-2")
    assert accepts(new, old, "taskq-0")
    assert not accepts(new, old, "taskq-1")
    assert accepts(new, node("taskq-4", secret), "taskq-4")
