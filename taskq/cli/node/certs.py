"""`taskq certs`: makes and renews certificates for a cluster and its clients, and shows them."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import click

from taskq.cli.command import CommandGroup, Failure, json_option
from taskq.cli.local.process import require_broker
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
LOOK_SECS = 5.0
# As `raft.node_id`.
_NAME = re.compile(NAME_PATTERN)
# The name of a namespace or a Service (RFC 1123).
_LABEL = re.compile("[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


@click.group("certs", cls=CommandGroup)
def certs_command() -> None:
    """Create, renew and inspect TLS certificates."""


def _nodes(
    _: click.Context, option: click.Parameter, given: tuple[str, ...]
) -> dict[str, list[str]]:
    nodes: dict[str, list[str]] = {}
    for text in given:
        name, equals, hosts = text.partition("=")
        if not equals or not _NAME.fullmatch(name) or not all(hosts.split(",")):
            what = "expected NODE_ID=HOST,HOST..., such as node1=taskq1.example.org,10.0.0.1"
            raise click.BadParameter(f"{text}: {what}", param=option)
        if name in nodes:
            raise click.BadParameter(f"{name} is specified twice", param=option)
        nodes[name] = hosts.split(",")
    return nodes


def _clients(_: click.Context, option: click.Parameter, given: tuple[str, ...]) -> tuple[str, ...]:
    for name in given:
        if not _NAME.fullmatch(name):
            text = f"{name!r}: must be 1 to 64 characters from A-Z a-z 0-9 . _ -"
            raise click.BadParameter(text, param=option)
    return given


def _label(_: click.Context, option: click.Parameter, given: str) -> str:
    if not _LABEL.fullmatch(given):
        text = f"{given!r}: must be 1 to 63 characters from a-z 0-9 -, without - at either end"
        raise click.BadParameter(text, param=option)
    return given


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
def _in_folder() -> Iterator[None]:
    require_broker("certs")
    from cluster.certificates.folder import NotIssued

    try:
        yield
    except NotIssued as refused:
        raise Failure(f"{refused}.") from refused


@certs_command.command("init")
@folder_argument
@click.option("--node", "nodes", multiple=True, metavar="NODE_ID=HOST,HOST...", callback=_nodes,
              help="A node and all its host names and addresses. May be repeated.")  # fmt: skip
@click.option("--client", "clients", multiple=True, metavar="NAME", callback=_clients,
              help="A client or worker that needs a certificate. May be repeated.")  # fmt: skip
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

    If the folder has a CA, it signs the new certificates. No file is ever overwritten. Keep
    ca.key apart from nodes and clients: it can make certificates for any node and client.

    \b
    taskq certs init certs --node node1=10.0.0.1 --node node2=10.0.0.2 --node node3=10.0.0.3
    """
    with _in_folder():
        from cluster.certificates.folder import issue

        if not nodes and not clients:
            raise click.UsageError("specify at least one --node NODE_ID=HOST,... or --client NAME")
        made = issue(folder.absolute(), nodes, clients, days)
    if as_json:
        print_json(_document(made, nodes))
        return
    print_text("\n".join(_lines(made, nodes)))
    if made.new:
        note(f"Keep {made.ca_file.with_suffix('.key')} separate: it can sign more certificates.")


def _document(made: Issued, nodes: dict[str, list[str]]) -> dict[str, Any]:
    return {
        "ca_file": str(made.ca_file),
        "new_authority": made.new,
        "nodes": [_signed(one) for one in made.nodes],
        "clients": [_signed(one) for one in made.clients],
        "urls": _urls(made, nodes),
    }


def _signed(one: Signed) -> dict[str, Any]:
    return {"name": one.name, "cert_file": str(one.cert_file), "key_file": str(one.key_file)}


def _urls(made: Issued, nodes: dict[str, list[str]]) -> list[str]:
    """A url for each client; if none was named, one url without a client certificate."""
    hosts = dict.fromkeys(_in_url(names[0]) for names in nodes.values()) or ["HOST"]
    url = f"taskqs://{','.join(hosts)}?ca_file={quote(str(made.ca_file))}"
    own = (
        f"{url}&cert_file={quote(str(one.cert_file))}&key_file={quote(str(one.key_file))}"
        for one in made.clients
    )
    return list(own) or [url]


def _in_url(host: str) -> str:
    return f"[{host}]" if ":" in host and not host.startswith("[") else host


def _lines(made: Issued, nodes: dict[str, list[str]]) -> list[str]:
    """The settings of each node, as YAML, and below them the urls of clients, as comments."""
    lines = []
    demand = [f"  client_ca_file: {made.ca_file}"] if made.clients else []
    for one in made.nodes:
        pair = [f"  cert_file: {one.cert_file}", f"  key_file: {one.key_file}"]
        lines += [f"# {one.name}: {', '.join(nodes[one.name])}"]
        lines += ["raft:", *pair, f"  ca_file: {made.ca_file}"]
        lines += ["api:", "  enable_tls: true", *pair, *demand, ""]
    lines += ["# Clients and workers:"]
    return lines + [f"#   export TASKQ_URL='{url}'" for url in _urls(made, nodes)]


@certs_command.command("renew")
@folder_argument
@click.argument("names", metavar="[NAME]...", nargs=-1)
@days_option
@json_option
def renew_certificates(folder: Path, names: tuple[str, ...], days: int, as_json: bool) -> None:
    """Replace the certificates of the named nodes and clients in a folder, or all of them.

    Each gets a new key and keeps its hosts. The folder's CA signs them. The old certificates stay
    valid until they expire.
    """
    with _in_folder():
        from cluster.certificates.certificate import read_certificates
        from cluster.certificates.folder import renew

        renewed = renew(folder.absolute(), names, days)
    ends = {one: read_certificates(one.cert_file)[0].not_after for one in renewed}
    if as_json:
        print_json({"renewed": [_signed(one) | {"not_after": end} for one, end in ends.items()]})
        return
    for one, end in ends.items():
        print_text(f"{one.name}: {one.cert_file} and {one.key_file}, valid until {end:%Y-%m-%d}")
    note("Copy them over the files in use. Nodes, workers and clients need no restart.")


@certs_command.command("secret")
@folder_argument
@click.option("--namespace", required=True, metavar="NAME", callback=_label,
              help="The Kubernetes namespace of the nodes.")  # fmt: skip
@click.option("--service", default="taskq", show_default=True, metavar="NAME", callback=_label,
              help="The Service for clients. The headless one is NAME-peers.")  # fmt: skip
@click.option("--name", metavar="NAME", help="The Secret's name. Default: SERVICE-tls.")
@click.option("--host", "hosts", multiple=True, metavar="HOST",
              help="Another name or address that clients use. May be repeated.")  # fmt: skip
@click.option("--trust", "trusted", multiple=True, metavar="FILE",
              type=click.Path(exists=True, dir_okay=False, path_type=Path),
              help="Another CA for ca.crt, while the CA is replaced.")  # fmt: skip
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

    It has tls.crt, tls.key and ca.crt, like a Secret of cert-manager. The CA in DIR signs the
    certificate, and is created if there is none. To renew, run the same command again.

    \b
    taskq certs secret certs --namespace taskq | kubectl apply -f -
    """
    with _in_folder():
        from cluster.certificates.folder import issue_shared
        from cluster.certificates.secret import hosts_of, secret_of

        others = [_authorities(path) for path in trusted]
        made = issue_shared(folder.absolute(), [*hosts_of(service, namespace), *hosts], days)
    secret = secret_of(made, namespace, name or f"{service}-tls", others)
    if as_json:
        print_json(secret)
    else:
        import yaml

        print_text(yaml.safe_dump(secret, sort_keys=False).rstrip())
    if made.new:
        note(f"Created a new CA in {made.ca_file.parent}. Keep the folder: renewals need it.")
    if made.nodes:
        nodes = list_text(one.name for one in made.nodes)
        note(
            f"The Secret also has the files of {nodes}, for pods that still use them. When none"
            f" does, delete these files in {made.ca_file.parent} and run this command again."
        )


def _authorities(path: Path) -> bytes:
    """The certificates of a file, without any key that is beside them."""
    from cluster.certificates.certificate import certificates_pem

    with _reading(path):
        return certificates_pem(path)


@contextmanager
def _reading(path: Path) -> Iterator[None]:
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
    require_broker("certs")
    found = _found(target)
    now = datetime.now(UTC)
    if as_json:
        print_json({"certificates": [_shown(one, now) for one in found]})
        return
    from taskq.cli.terminal.table import pairs

    for one in found:
        left = (one.not_after - now).days
        end = f"{one.not_after:%Y-%m-%d %H:%M} UTC, {'EXPIRED' if left < 0 else f'{left} days'}"
        rows = [
            ("names", ", ".join(one.names)),
            ("signed by", one.issuer),
            ("valid from", f"{one.not_before:%Y-%m-%d %H:%M} UTC"),
            ("valid until", end),
            (
                "for",
                "signing certificates" if one.authority else " and ".join(one.uses) or "any use",
            ),
            ("fingerprint", one.fingerprint),
        ]
        show(pairs(one.title, rows))


def _found(target: str) -> list[Certificate]:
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
        return [certificate_at(address.host, address.port, LOOK_SECS)]
    except ssl.SSLError as error:
        raise Failure(f"{address} has no certificate: {NO_TLS.partition(':')[0]}.") from error
    except OSError as error:
        why = error.strerror or str(error)
        raise Failure(
            f"There is no file {target}, and {address} cannot be reached: {why}."
        ) from error


def _shown(one: Certificate, now: datetime) -> dict[str, Any]:
    return {
        "subject": one.subject,
        "issuer": one.issuer,
        "names": list(one.names),
        "uses": list(one.uses),
        "authority": one.authority,
        "not_before": one.not_before,
        "not_after": one.not_after,
        "days_left": round((one.not_after - now).total_seconds() / 86_400, 1),
        "fingerprint": one.fingerprint,
    }
