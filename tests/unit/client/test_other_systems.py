"""What errors say where a system numbers them in its own way, and where a Python looks strictly."""

import datetime
import socket
import ssl
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from cluster.place import Place
from taskq.client.network.tls import TlsRefused, failure
from tests.integration.tls.files import Files


class WindowsError(OSError):
    """As Windows raises it: `errno` is the nearest number of C, which says something else."""

    winerror = 1225


@pytest.mark.parametrize(
    ("error", "words"),
    [
        # Linux, macOS, Windows: the number of macOS is that of "Exec format error".
        (socket.gaierror(-2, "Name or service not known"), "Name or service not known"),
        (socket.gaierror(8, "nodename nor servname provided"), "nodename nor servname provided"),
        (socket.gaierror(11001, "getaddrinfo failed"), "getaddrinfo failed"),
        (WindowsError(22, "The remote computer refused"), "The remote computer refused"),
        (ConnectionRefusedError(111, "Connect call failed ('::1', 1)"), "Connection refused"),
    ],
)
def test_why_there_is_no_connection(error: OSError, words: str) -> None:
    assert str(failure(error, "node1")) == words


def test_a_name_without_an_address_is_no_port_that_is_reserved() -> None:
    # 13 is EACCES, and a resolver's error on macOS.
    error = socket.gaierror(13, "resolved protocol is unknown")
    assert "cannot resolve node1" in Place("node1", 1, "broker.port").obstacle(error)


def test_what_a_strict_python_refuses_says_what_to_do(tmp_path: Path) -> None:
    ca, cert, key = bare_authority(tmp_path)
    refused = handshake(ca, cert, key)
    assert refused is not None
    said = failure(refused, "node1")
    assert isinstance(said, TlsRefused)
    assert "Python 3.13 and newer refuse" in str(said)
    assert "`taskq certs init`" in str(said)


def test_certificates_of_ours_pass_a_strict_python(tmp_path: Path) -> None:
    files = Files(tmp_path)
    assert handshake(files.ca, *files.node("node1")) is None


def handshake(ca: Path, cert: Path, key: Path) -> ssl.SSLCertVerificationError | None:
    """What a client says to a server of the name node1, when it looks strictly."""
    server_side = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server_side.load_cert_chain(cert, key)
    client_side = ssl.create_default_context(cafile=ca)
    client_side.verify_flags |= ssl.VERIFY_X509_STRICT
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_side.wrap_bio(down, up, server_hostname="node1")
    server = server_side.wrap_bio(up, down, server_side=True)
    for _ in range(4):
        for end in (client, server):
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                pass
            except ssl.SSLCertVerificationError as error:
                return error
    assert client.version() is not None
    return None


def bare_authority(folder: Path) -> tuple[Path, Path, Path]:
    """An authority without key usage, as many instructions make it, and a certificate and key of
    node1."""
    authority_key, node_key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
    authority, node = (x509.Name.from_rfc4514_string(f"CN={name}") for name in ("ca", "node1"))
    now = datetime.datetime.now(datetime.UTC)

    def signed(subject: x509.Name, key: ec.EllipticCurvePrivateKey) -> x509.CertificateBuilder:
        return (
            x509.CertificateBuilder(issuer_name=authority, subject_name=subject)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(days=1))
            .not_valid_after(now + datetime.timedelta(days=1))
        )

    constraints = x509.BasicConstraints(ca=True, path_length=None)
    names = x509.SubjectAlternativeName([x509.DNSName("node1")])
    made = {
        "ca.pem": signed(authority, authority_key).add_extension(constraints, critical=True),
        "node1.pem": signed(node, node_key).add_extension(names, critical=False),
    }
    for name, builder in made.items():
        certificate = builder.sign(authority_key, hashes.SHA256())
        (folder / name).write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    (folder / "node1.key").write_bytes(
        node_key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
    )
    return folder / "ca.pem", folder / "node1.pem", folder / "node1.key"
