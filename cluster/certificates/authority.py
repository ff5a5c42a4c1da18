"""A small authority that signs the certificates of nodes and clients.

It is for a first try, and for teams without an authority of their own. It takes and returns bytes.
The caller reads and writes the files.

The certificate of a node is for servers and clients, because a node serves clients and other nodes
and connects to other nodes. The certificate of a client is for clients only, and has no host names.
So no client can pass for a node.
"""

from __future__ import annotations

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
_EARLIER = timedelta(hours=1)
_SERVER, _CLIENT = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH


class Pair(NamedTuple):
    """A certificate and its private key, both as PEM. The key is not encrypted."""

    certificate: bytes
    key: bytes


class Authority:
    """Signs certificates with one key. `pair` is its own certificate and key."""

    def __init__(self, pair: Pair) -> None:
        """Raises ValueError if the certificate is invalid, or the key is encrypted or another
        one."""
        self.pair = pair
        self._certificate = x509.load_pem_x509_certificate(pair.certificate)
        try:
            key = serialization.load_pem_private_key(pair.key, None)
        except TypeError:
            raise ValueError("the key is encrypted") from None
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ValueError("the key is not an elliptic curve key, which taskq requires")
        if key.public_key() != self._certificate.public_key():
            raise ValueError("the key does not match the certificate")
        self._key = key

    @classmethod
    def new(cls, now: datetime | None = None) -> Authority:
        """A new authority with a unique name."""
        key = ec.generate_private_key(ec.SECP256R1())
        name = _name(f"taskq authority {secrets.token_hex(4)}")
        builder = _builder(name, name, key.public_key(), now, AUTHORITY_DAYS)
        builder = builder.add_extension(x509.BasicConstraints(True, 0), critical=True)
        builder = builder.add_extension(_key_usage(signs_certificates=True), critical=True)
        return cls(_pair(builder.sign(key, hashes.SHA256()), key))

    def issue_node(
        self, node_id: str, hosts: Sequence[str], days: float, now: datetime | None = None
    ) -> Pair:
        """A certificate for a node. `hosts`: the names and addresses that others connect to. The
        node id is one more name, by which the other nodes recognise it. Raises ValueError if a host
        is invalid."""
        names = [x509.DNSName(node_id), *map(_host, hosts)]
        return self._issue(node_id, dict.fromkeys(names), (_SERVER, _CLIENT), days, now)

    def issue_client(self, name: str, days: float, now: datetime | None = None) -> Pair:
        """A certificate for clients and workers, for nodes that set `api.client_ca_file`."""
        return self._issue(name, (), (_CLIENT,), days, now)

    def issue_shared(self, hosts: Sequence[str], days: float) -> Pair:
        """One certificate for all nodes (`sharing.py`). Raises ValueError if a host is invalid."""
        names = dict.fromkeys(map(_host, hosts))
        return self._issue("taskq nodes", names, (_SERVER, _CLIENT), days, None)

    def renew(self, name: str, old: Certificate, days: float) -> Pair:
        """A certificate with a new key and the names of `old`. A client's stays a client's."""
        if not old.serves:
            return self.issue_client(name, days)
        # A node id may look like an address, and is a DNS name all the same.
        names = [x509.DNSName(name)] if name in old.names else []
        every = dict.fromkeys([*names, *(_host(one) for one in old.names if one != name)])
        return self._issue(name, every, (_SERVER, _CLIENT), days, None)

    def _issue(
        self,
        common_name: str,
        names: Sequence[x509.GeneralName] | dict[x509.GeneralName, None],
        uses: Sequence[x509.ObjectIdentifier],
        days: float,
        now: datetime | None,
    ) -> Pair:
        key = ec.generate_private_key(ec.SECP256R1())
        issuer = self._certificate
        latest = issuer.not_valid_after_utc
        builder = _builder(_name(common_name), issuer.subject, key.public_key(), now, days, latest)
        builder = builder.add_extension(x509.BasicConstraints(False, None), critical=True)
        builder = builder.add_extension(_key_usage(signs_certificates=False), critical=True)
        builder = builder.add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        public = cast(ec.EllipticCurvePublicKey, issuer.public_key())
        authority = x509.AuthorityKeyIdentifier.from_issuer_public_key(public)
        builder = builder.add_extension(authority, critical=False)
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        return _pair(builder.sign(self._key, hashes.SHA256()), key)


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _host(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host.strip("[]")))
    except ValueError:
        pass  # a name
    if not host or not host.isascii() or any(sign.isspace() or sign in ":/@," for sign in host):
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
    now = now or datetime.now(UTC)
    end = now + timedelta(days=days)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(min(now, end) - _EARLIER)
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
    text = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
    return Pair(certificate.public_bytes(serialization.Encoding.PEM), text)
