"""Implements `taskq certs`, which creates, renews and inspects TLS certificates.

The certificates of nodes and clients are kept in one folder, together with the certificate
authority (CA) that signs them. The package `cluster.certificates` does the cryptography.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import click

from taskq.cli.command import CommandGroup, Failure, json_option
from taskq.cli.local.processes.process import require_broker_packages
from taskq.cli.terminal.output import note, print_json, print_text, show
from taskq.cli.terminal.quantity import list_text
from taskq.client.network.address import parse_address
from taskq.client.network.tls import NO_TLS
from taskq.limits import NAME_PATTERN
from taskq.text.pem import NotPem

if TYPE_CHECKING:
    from cluster.certificates.certificate import Certificate
    from cluster.certificates.folder import Issued, Signed

DAYS_DEFAULT = 365
DAYS_MAX = 3650
CONNECT_TIMEOUT_SECS = 5.0
# Names of nodes and clients follow the same rule as `raft.node_id`.
_NAME = re.compile(NAME_PATTERN)
# The name of a Kubernetes namespace or Service (RFC 1123).
_LABEL = re.compile("[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


@click.group("certs", cls=CommandGroup)
def certs_command() -> None:
    """Create, renew and inspect TLS certificates."""


def _parse_nodes(
    _: click.Context, option: click.Parameter, values: tuple[str, ...]
) -> dict[str, list[str]]:
    """Parses the `--node` options, and returns the hosts of each node by its id."""
    nodes: dict[str, list[str]] = {}
    for text in values:
        name, equals, hosts = text.partition("=")
        if not equals or not _NAME.fullmatch(name) or not all(hosts.split(",")):
            problem = "expected NODE_ID=HOST,HOST..., such as node1=taskq1.example.org,10.0.0.1"
            raise click.BadParameter(f"{text}: {problem}", param=option)
        if name in nodes:
            raise click.BadParameter(f"{name} is specified twice", param=option)
        nodes[name] = hosts.split(",")
    return nodes


def _check_client_names(
    _: click.Context, option: click.Parameter, values: tuple[str, ...]
) -> tuple[str, ...]:
    for name in values:
        if not _NAME.fullmatch(name):
            text = f"{name!r}: must be 1 to 64 characters from A-Z a-z 0-9 . _ -"
            raise click.BadParameter(text, param=option)
    return values


def _check_label(_: click.Context, option: click.Parameter, value: str) -> str:
    if not _LABEL.fullmatch(value):
        text = f"{value!r}: must be 1 to 63 characters from a-z 0-9 -, without - at either end"
        raise click.BadParameter(text, param=option)
    return value


folder_argument = click.argument(
    "folder", metavar="DIR", type=click.Path(file_okay=False, path_type=Path)
)
days_option = click.option(
    "--days",
    type=click.IntRange(1, DAYS_MAX),
    default=DAYS_DEFAULT,
    show_default=True,
    help="Validity of the certificates. The CA is valid for ten years.",
)


@contextmanager
def _issuing_certificates() -> Iterator[None]:
    """Checks that the required packages are installed, and converts NotIssued to Failure."""
    require_broker_packages("certs")
    from cluster.certificates.folder import NotIssued

    try:
        yield
    except NotIssued as refused:
        raise Failure(f"{refused}.") from refused


@certs_command.command("init")
@folder_argument
@click.option(
    "--node",
    "nodes",
    multiple=True,
    metavar="NODE_ID=HOST,HOST...",
    callback=_parse_nodes,
    help="A node and all its host names and addresses. May be repeated.",
)
@click.option(
    "--client",
    "clients",
    multiple=True,
    metavar="NAME",
    callback=_check_client_names,
    help="A client or worker that needs a certificate. May be repeated.",
)
@days_option
@json_option
def init_certificates(
    folder: Path,
    nodes: dict[str, list[str]],
    clients: tuple[str, ...],
    days: int,
    as_json: bool,
) -> None:
    """Create a CA and certificates for nodes and clients in a folder.

    If the folder already has a CA, that CA signs the new certificates. No file is overwritten. Do
    not copy ca.key to nodes or clients, because it can sign a certificate for any of them.

    \b
    taskq certs init certs --node node1=10.0.0.1 --node node2=10.0.0.2 --node node3=10.0.0.3
    """
    with _issuing_certificates():
        from cluster.certificates.folder import issue

        if not nodes and not clients:
            raise click.UsageError("specify at least one --node NODE_ID=HOST,... or --client NAME")
        issued = issue(folder.absolute(), nodes, clients, days)
    if as_json:
        print_json(_document(issued, nodes))
        return
    print_text("\n".join(_settings_lines(issued, nodes)))
    if issued.new:  # A new CA was created.
        note(f"Keep {issued.ca_file.with_suffix('.key')} separate: it can sign more certificates.")


def _document(issued: Issued, nodes: dict[str, list[str]]) -> dict[str, Any]:
    return {
        "ca_file": str(issued.ca_file),
        "new_authority": issued.new,
        "nodes": [_files_document(signed) for signed in issued.nodes],
        "clients": [_files_document(signed) for signed in issued.clients],
        "urls": _urls(issued, nodes),
    }


def _files_document(signed: Signed) -> dict[str, Any]:
    return {
        "name": signed.name,
        "cert_file": str(signed.cert_file),
        "key_file": str(signed.key_file),
    }


def _urls(issued: Issued, nodes: dict[str, list[str]]) -> list[str]:
    """Returns a URL for each client. If there are none, returns one URL that names only the CA."""
    first_hosts = [_url_host(node_hosts[0]) for node_hosts in nodes.values()]
    hosts = list(dict.fromkeys(first_hosts))  # Remove duplicates, and keep the order.
    if not hosts:
        hosts = ["HOST"]  # A placeholder for the user to fill in.
    url = f"taskqs://{','.join(hosts)}?ca_file={quote(str(issued.ca_file))}"
    client_urls = (
        f"{url}&cert_file={quote(str(signed.cert_file))}&key_file={quote(str(signed.key_file))}"
        for signed in issued.clients
    )
    return list(client_urls) or [url]


def _url_host(host: str) -> str:
    """Puts brackets around an IPv6 address, as URLs require."""
    if ":" in host and not host.startswith("["):
        return f"[{host}]"
    return host


def _settings_lines(issued: Issued, nodes: dict[str, list[str]]) -> list[str]:
    """Returns the TLS settings of each node as YAML, followed by the client URLs as comments."""
    lines = []
    client_ca = [f"  client_ca_file: {issued.ca_file}"] if issued.clients else []
    for signed in issued.nodes:
        key_pair = [f"  cert_file: {signed.cert_file}", f"  key_file: {signed.key_file}"]
        lines += [f"# {signed.name}: {', '.join(nodes[signed.name])}"]
        lines += ["raft:", *key_pair, f"  ca_file: {issued.ca_file}"]
        lines += ["api:", "  enable_tls: true", *key_pair, *client_ca, ""]
    lines += ["# Clients and workers:"]
    return lines + [f"#   export TASKQ_URL='{url}'" for url in _urls(issued, nodes)]


@certs_command.command("renew")
@folder_argument
@click.argument("names", metavar="[NAME]...", nargs=-1)
@days_option
@json_option
def renew_certificates(folder: Path, names: tuple[str, ...], days: int, as_json: bool) -> None:
    """Replace the certificates of the named nodes and clients in a folder, or all of them.

    Each certificate gets a new key and keeps its host names. The folder's CA signs it. The old
    certificates stay valid until they expire.
    """
    with _issuing_certificates():
        from cluster.certificates.certificate import read_certificates
        from cluster.certificates.folder import renew

        renewed = renew(folder.absolute(), names, days)
    expiry_dates = {signed: read_certificates(signed.cert_file)[0].not_after for signed in renewed}
    if as_json:
        documents = [
            _files_document(signed) | {"not_after": expiry}
            for signed, expiry in expiry_dates.items()
        ]
        print_json({"renewed": documents})
        return
    for signed, expiry in expiry_dates.items():
        files = f"{signed.cert_file} and {signed.key_file}"
        print_text(f"{signed.name}: {files}, valid until {expiry:%Y-%m-%d}")
    note("Copy them over the files in use. Nodes, workers and clients need no restart.")


@certs_command.command("secret")
@folder_argument
@click.option(
    "--namespace",
    required=True,
    metavar="NAME",
    callback=_check_label,
    help="The Kubernetes namespace of the nodes.",
)
@click.option(
    "--service",
    default="taskq",
    show_default=True,
    metavar="NAME",
    callback=_check_label,
    help="The Service for clients. The headless Service is NAME-peers.",
)
@click.option("--name", metavar="NAME", help="The Secret's name. Default: SERVICE-tls.")
@click.option(
    "--host",
    "hosts",
    multiple=True,
    metavar="HOST",
    help="Another name or address that clients use. May be repeated.",
)
@click.option(
    "--trust",
    "trusted",
    multiple=True,
    metavar="FILE",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="An additional CA to put in ca.crt, for CA rotation.",
)
@days_option
@json_option
def print_secret(
    folder: Path,
    namespace: str,
    service: str,
    name: str | None,
    hosts: tuple[str, ...],
    trusted: tuple[Path, ...],
    days: int,
    as_json: bool,
) -> None:
    """Print a Kubernetes Secret with one certificate for any number of nodes.

    The Secret contains tls.crt, tls.key and ca.crt, as with cert-manager. The CA in DIR signs the
    certificate, and is created if it does not exist. To renew, run the same command again.

    \b
    taskq certs secret certs --namespace taskq | kubectl apply -f -
    """
    with _issuing_certificates():
        from cluster.certificates.folder import issue_shared
        from cluster.certificates.secret import hosts_of, secret_of

        other_authorities = [_authorities(path) for path in trusted]
        issued = issue_shared(folder.absolute(), [*hosts_of(service, namespace), *hosts], days)
    secret = secret_of(issued, namespace, name or f"{service}-tls", other_authorities)
    if as_json:
        print_json(secret)
    else:
        import yaml

        print_text(yaml.safe_dump(secret, sort_keys=False).rstrip())
    if issued.new:
        note(f"Created a new CA in {issued.ca_file.parent}. Keep the folder: renewals need it.")
    if issued.nodes:  # The folder also has certificates for individual nodes, from `certs init`.
        nodes = list_text(signed.name for signed in issued.nodes)
        note(
            f"The Secret also has the files of {nodes}, for pods that still use them. When none"
            f" does, delete these files in {issued.ca_file.parent} and run this command again."
        )


def _authorities(path: Path) -> bytes:
    """Returns the certificates in a PEM file, without any private keys that the file contains."""
    from cluster.certificates.certificate import certificates_pem

    with _reading(path):
        return certificates_pem(path)


@contextmanager
def _reading(path: Path) -> Iterator[None]:
    """Converts the errors from parsing a certificate file to a Failure that names the file."""
    try:
        yield
    except NotPem as error:
        raise Failure(f"{path} {error}.") from error
    except ValueError as error:
        raise Failure(f"{path} contains a damaged certificate.") from error


@certs_command.command("show")
@click.argument("target", metavar="FILE|HOST:PORT")
@json_option
def show_certificates(target: str, as_json: bool) -> None:
    """Show the names in a certificate, its authority, and when it expires.

    FILE is a PEM file; HOST:PORT is a port of a node with TLS. The certificate is not verified.
    """
    require_broker_packages("certs")
    certificates = _load_certificates(target)
    now = datetime.now(UTC)
    if as_json:
        documents = [_certificate_document(certificate, now) for certificate in certificates]
        print_json({"certificates": documents})
        return
    from taskq.cli.terminal.table import pairs

    for certificate in certificates:
        days_left = (certificate.not_after - now).days
        remaining = "EXPIRED" if days_left < 0 else f"{days_left} days"
        if certificate.authority:
            purpose = "signing certificates"
        else:
            purpose = " and ".join(certificate.uses) or "any use"
        rows = [
            ("names", ", ".join(certificate.names)),
            ("signed by", certificate.issuer),
            ("valid from", f"{certificate.not_before:%Y-%m-%d %H:%M} UTC"),
            ("valid until", f"{certificate.not_after:%Y-%m-%d %H:%M} UTC, {remaining}"),
            ("for", purpose),
            ("fingerprint", certificate.fingerprint),
        ]
        show(pairs(certificate.title, rows))


def _load_certificates(target: str) -> list[Certificate]:
    """Reads the certificates in the file `target`, or fetches one if `target` is an address."""
    from cluster.certificates.certificate import certificate_at, read_certificates

    if Path(target).exists():
        with _reading(Path(target)):
            return read_certificates(Path(target))
    try:
        address = parse_address(target)
    except ValueError as error:
        raise Failure(f"{target} is neither a file nor HOST:PORT ({error}).") from error
    import ssl

    try:
        return [certificate_at(address.host, address.port, CONNECT_TIMEOUT_SECS)]
    except ssl.SSLError as error:
        # `NO_TLS` is "this port does not use TLS", followed by a colon and advice about URLs.
        problem, _, _advice = NO_TLS.partition(":")
        raise Failure(f"{address} has no certificate: {problem}.") from error
    except OSError as error:
        reason = error.strerror or str(error)
        raise Failure(
            f"There is no file {target}, and {address} cannot be reached: {reason}."
        ) from error


def _certificate_document(certificate: Certificate, now: datetime) -> dict[str, Any]:
    return {
        "subject": certificate.subject,
        "issuer": certificate.issuer,
        "names": list(certificate.names),
        "uses": list(certificate.uses),
        "authority": certificate.authority,
        "not_before": certificate.not_before,
        "not_after": certificate.not_after,
        "days_left": round((certificate.not_after - now).total_seconds() / 86_400, 1),
        "fingerprint": certificate.fingerprint,
    }
