"""A small certificate authority (CA) that signs the certificates of nodes and clients.

It is meant for trying taskq out, and for teams without a CA of their own. It takes and returns
bytes, and the caller reads and writes the files.

A node both accepts and opens connections, so its certificate allows server and client
authentication. A client's certificate allows only client authentication, and has no host names. A
client therefore cannot impersonate a node.
"""

import ipaddress
import secrets
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import NamedTuple, cast

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from cluster.certificates.certificate import Certificate

# Ten years, because replacing the authority means a change on every machine.
AUTHORITY_DAYS = 3650
# New certificates are valid from an hour ago, so that machines whose clocks are behind accept them.
_CLOCK_TOLERANCE = timedelta(hours=1)
_SERVER = ExtendedKeyUsageOID.SERVER_AUTH
_CLIENT = ExtendedKeyUsageOID.CLIENT_AUTH


class Pair(NamedTuple):
    """A certificate and its private key, both as PEM. The key is not encrypted."""

    certificate: bytes
    key: bytes


class Authority:
    """Signs certificates with one key. `pair` is its own certificate and key."""

    def __init__(self, pair: Pair) -> None:
        """Loads the authority's certificate and key.

        Raises ValueError if either is invalid, if the key is encrypted, or if they do not match.
        """
        self.pair = pair
        self._certificate = x509.load_pem_x509_certificate(pair.certificate)
        try:
            key = serialization.load_pem_private_key(pair.key, password=None)
        except TypeError:
            raise ValueError("the key is encrypted") from None
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ValueError("the key is not an elliptic curve key, which taskq requires")
        if key.public_key() != self._certificate.public_key():
            raise ValueError("the key does not match the certificate")
        self._key = key

    @classmethod
    def new(cls, now: datetime | None = None) -> Authority:
        """Creates an authority with a new key and a unique name."""
        key = ec.generate_private_key(ec.SECP256R1())
        name = _name(f"taskq authority {secrets.token_hex(4)}")
        builder = _builder(name, name, key.public_key(), now, AUTHORITY_DAYS)
        builder = builder.add_extension(
            x509.BasicConstraints(ca=True, path_length=0), critical=True
        )
        builder = builder.add_extension(_key_usage(signs_certificates=True), critical=True)
        return cls(_pair(builder.sign(key, hashes.SHA256()), key))

    def issue_node(
        self, node_id: str, hosts: Sequence[str], days: float, now: datetime | None = None
    ) -> Pair:
        """Issues a node's certificate. Raises ValueError if a host is invalid.

        `hosts` are the names and addresses at which the node is reached. The node id is added as a
        DNS name, by which the other nodes recognise this node.
        """
        names = [x509.DNSName(node_id), *map(_host, hosts)]
        return self._issue(node_id, dict.fromkeys(names), (_SERVER, _CLIENT), days, now)

    def issue_client(self, name: str, days: float, now: datetime | None = None) -> Pair:
        """Issues a certificate for a client or a worker, as `api.client_ca_file` requires."""
        return self._issue(name, (), (_CLIENT,), days, now)

    def issue_shared(self, hosts: Sequence[str], days: float) -> Pair:
        """Issues a certificate that all nodes share. Raises ValueError if a host is invalid."""
        names = dict.fromkeys(map(_host, hosts))
        return self._issue("taskq nodes", names, (_SERVER, _CLIENT), days, now=None)

    def renew(self, name: str, old: Certificate, days: float) -> Pair:
        """Issues a replacement for `old`, with a new key but the same names and purpose."""
        # A certificate that no server can use belongs to a client.
        if not old.serves:
            return self.issue_client(name, days)
        # `name` is the node id. It must stay a DNS name, even if it looks like an IP address.
        id_names = [x509.DNSName(name)] if name in old.names else []
        hosts = [_host(host) for host in old.names if host != name]
        unique_names = dict.fromkeys([*id_names, *hosts])
        return self._issue(name, unique_names, (_SERVER, _CLIENT), days, now=None)

    def _issue(
        self,
        common_name: str,
        names: Sequence[x509.GeneralName] | dict[x509.GeneralName, None],
        uses: Sequence[x509.ObjectIdentifier],
        days: float,
        now: datetime | None,
    ) -> Pair:
        """Creates a key and a certificate, which expires no later than the authority does."""
        key = ec.generate_private_key(ec.SECP256R1())
        issuer = self._certificate
        latest = issuer.not_valid_after_utc
        builder = _builder(_name(common_name), issuer.subject, key.public_key(), now, days, latest)
        builder = builder.add_extension(
            x509.BasicConstraints(ca=False, path_length=None), critical=True
        )
        builder = builder.add_extension(_key_usage(signs_certificates=False), critical=True)
        builder = builder.add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        issuer_key = cast(ec.EllipticCurvePublicKey, issuer.public_key())
        issuer_key_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key)
        builder = builder.add_extension(issuer_key_id, critical=False)
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        return _pair(builder.sign(self._key, hashes.SHA256()), key)


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _host(host: str) -> x509.GeneralName:
    """Converts a host name or an IP address into a certificate's name. Raises ValueError."""
    try:
        return x509.IPAddress(ipaddress.ip_address(host.strip("[]")))
    except ValueError:
        pass  # not an IP address, so check it as a host name
    has_separator = any(character.isspace() or character in ":/@," for character in host)
    if not host or not host.isascii() or has_separator:
        raise ValueError(f"{host!r} is neither a host name nor an address")
    return x509.DNSName(host)


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    now: datetime | None,
    days: float,
    latest: datetime | None = None,
) -> x509.CertificateBuilder:
    """Starts building a certificate that is valid for `days`, but not beyond `latest`."""
    now = now or datetime.now(UTC)
    end = now + timedelta(days=days)
    # With negative `days`, `end` is in the past. The start must still come before the end.
    start = min(now, end) - _CLOCK_TOLERANCE
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(end if latest is None else min(end, latest))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _pair(certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> Pair:
    key_pem = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
    return Pair(certificate.public_bytes(serialization.Encoding.PEM), key_pem)
