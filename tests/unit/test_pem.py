"""Certificates and keys as people save them: read all the same, or the reason why not."""

import base64
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import pkcs12

from cluster.certificates.authority import Authority
from cluster.certificates.certificate import load_certificates
from cluster.certificates.errors import CertificatesRefused
from cluster.certificates.port_certificates import PortCertificates, PortFiles
from taskq.client.network.tls import ClientTls, TlsFiles
from taskq.text.pem import CERTIFICATE, PRIVATE_KEY, NotPem, pem_of

AUTHORITY = Authority.new()
PAIR = AUTHORITY.issue_node("node1", ("127.0.0.1",), 30)
SAVED = {
    "as it is": lambda raw: raw,
    "crlf": lambda raw: raw.replace(b"\n", b"\r\n"),
    "cr": lambda raw: raw.replace(b"\n", b"\r"),
    "crlf converted twice": lambda raw: raw.replace(b"\n", b"\r\r\n"),
    "no final line end": lambda raw: raw.rstrip(),
    "mark": lambda raw: b"\xef\xbb\xbf" + raw,
    "utf-16": lambda raw: raw.decode().encode("utf-16"),
    "utf-16 big-endian": lambda raw: f"\ufeff{raw.decode()}".encode("utf-16-be"),
    "indented": lambda raw: b"".join(b"    " + line for line in raw.splitlines(True)),
    "text before": lambda raw: b"Bag Attributes\n    friendlyName: caf\xe9\n" + raw,
    "one line": lambda raw: raw.replace(b"\n", b"\\n"),
}


@pytest.mark.parametrize("how", SAVED)
def test_nodes_and_clients_take_files_however_they_were_saved(tmp_path: Path, how: str) -> None:
    paths = [tmp_path / name for name in ("node1.pem", "node1.key", "ca.pem")]
    for path, pem in zip(paths, (*PAIR, AUTHORITY.pair.certificate), strict=True):
        path.write_bytes(SAVED[how](pem))
    cert, key, ca = paths
    port = PortCertificates(PortFiles("raft", cert, key, ca, named="node1"), dials=True)
    assert len(port.server.get_ca_certs()) == 1
    files = TlsFiles(str(ca), f"{cert}", str(key))
    assert len(ClientTls(files, TlsFiles(), {}).context().get_ca_certs()) == 1


SECOND = Authority.new().pair.certificate


def trusted_count(folder: Path, content: bytes) -> int:
    (folder / "ca.pem").write_bytes(content)
    context = ClientTls(TlsFiles(str(folder / "ca.pem")), TlsFiles(), {}).context()
    return len(context.get_ca_certs())


@pytest.mark.parametrize("first", SAVED)
def test_concatenated_files_lose_no_certificate(tmp_path: Path, first: str) -> None:
    """OpenSSL alone would skip a second certificate that is indented or has a mark."""
    for second, save in SAVED.items():
        content = SAVED[first](AUTHORITY.pair.certificate) + save(SECOND)
        assert trusted_count(tmp_path, content) == 2, second
        assert len(load_certificates(tmp_path / "ca.pem")) == 2, second


@pytest.mark.parametrize(
    "damaged",
    [
        pytest.param(SECOND[1:], id="missing dash"),
        pytest.param(SECOND.replace(b"-----", "——-".encode()), id="typographic dashes"),
        pytest.param(SECOND.replace(b"\n", b" "), id="spaces for line ends"),
        pytest.param(b"ca: " + SECOND, id="text on the first line"),
        pytest.param(SECOND.partition(b"\n")[2], id="no first line"),
        pytest.param(SECOND[:200], id="truncated"),
        pytest.param(SECOND.replace(b"\n", b"\n\n"), id="empty lines"),
    ],
)
def test_a_damaged_certificate_is_refused_instead_of_skipped(
    tmp_path: Path, damaged: bytes
) -> None:
    intact = AUTHORITY.pair.certificate
    for content in (intact + damaged, damaged + b"\n" + intact):
        with pytest.raises(ValueError, match=r"ca\.pem"):
            trusted_count(tmp_path, content)


def test_a_certificate_that_is_commented_out_is_not_trusted(tmp_path: Path) -> None:
    comment = b"".join(b"# " + line for line in SECOND.splitlines(keepends=True))
    assert trusted_count(tmp_path, comment + AUTHORITY.pair.certificate) == 1


CERT = x509.load_pem_x509_certificate(PAIR.certificate)
KEY = serialization.load_pem_private_key(PAIR.key, None)
DER = serialization.Encoding.DER
OPEN = serialization.NoEncryption()


@pytest.mark.parametrize(
    ("raw", "wanted", "words"),
    [
        (CERT.public_bytes(DER), CERTIFICATE, "is DER, not PEM: `openssl x509 -inform der"),
        (
            KEY.private_bytes(DER, serialization.PrivateFormat.PKCS8, OPEN),
            PRIVATE_KEY,
            "is DER, not PEM: `openssl pkey -inform der",
        ),
        (
            pkcs12.serialize_key_and_certificates(b"n", KEY, CERT, None, OPEN),  # type: ignore[arg-type]
            CERTIFICATE,
            "is a PKCS#12 bundle, not PEM",
        ),
        (base64.b64encode(PAIR.certificate), CERTIFICATE, "is base64-encoded PEM"),
        (PAIR.key, CERTIFICATE, r"contains no certificate \(PEM\), but PRIVATE KEY"),
        (PAIR.certificate, PRIVATE_KEY, r"contains no private key \(PEM\), but CERTIFICATE"),
        (b"", PRIVATE_KEY, r"contains no private key \(PEM\)$"),
        (b"\x00\x01\x02", CERTIFICATE, r"contains no certificate \(PEM\)$"),
    ],
)
def test_other_files_are_named(raw: bytes, wanted: str, words: str) -> None:
    with pytest.raises(NotPem, match=words):
        pem_of(raw, wanted)


def test_a_node_and_a_client_name_setting_and_file(tmp_path: Path) -> None:
    (tmp_path / "a.pem").write_bytes(PAIR.certificate)
    (tmp_path / "a.key").write_bytes(CERT.public_bytes(DER))
    cert, key = tmp_path / "a.pem", tmp_path / "a.key"
    with pytest.raises(CertificatesRefused, match=r"^api\.key_file: .*a\.key is DER, not PEM"):
        PortCertificates(PortFiles("api", cert, key), dials=False)
    with pytest.raises(ValueError, match=r"^key_file: .*a\.key is DER, not PEM"):
        ClientTls(TlsFiles(None, str(cert), str(key)), TlsFiles(), {})


def test_plain_pem_stays_as_it_is() -> None:
    assert pem_of(PAIR.certificate, CERTIFICATE) == PAIR.certificate
