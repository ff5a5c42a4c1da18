"""Issues and renews certificates in a folder, for the `taskq certs` commands.

The folder holds a certificate authority in `ca.pem` and `ca.key`. Each node or client has the files
NAME.pem and NAME.key. The authority is created once, and signs all later certificates.

Alternatively, all nodes can share one certificate. That certificate is not stored in the folder.
The caller puts it into a Kubernetes Secret (see `secret.py`).

Only `renew` replaces existing files. New files are readable only by their owner (mode 0600).
"""

import os
import shlex
import shutil
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from cluster.certificates.authority import Authority, Pair
from cluster.certificates.certificate import Certificate, read_certificates
from taskq.text.pem import CERTIFICATE, PRIVATE_KEY, NotPem, pem_of

AUTHORITY = "ca"


class NotIssued(Exception):
    """The certificates could not be issued, and nothing was written. The message says why."""


class Signed(NamedTuple):
    """The certificate file and the key file of one node or client."""

    name: str
    cert_file: Path
    key_file: Path


class Issued(NamedTuple):
    """The files that `issue` has written."""

    ca_file: Path
    new: bool  # whether the authority was also created
    nodes: list[Signed]
    clients: list[Signed]


class SharedCertificate(NamedTuple):
    """The result of `issue_shared`: a certificate and key for all nodes."""

    pair: Pair
    ca_file: Path
    new: bool  # whether the authority was also created
    nodes: list[Signed]  # the nodes that also have their own certificates in the folder


def issue(
    folder: Path, nodes: Mapping[str, Sequence[str]], clients: Sequence[str], days: float
) -> Issued:
    """Issues certificates that are valid for `days`, and creates the authority if necessary.

    `nodes` maps each node id to the node's hosts. `clients` lists the clients' names.

    Raises `NotIssued` if a name is taken or the input is invalid, and OSError if writing fails.
    """
    names = [*nodes, *clients]
    conflicting = {name for name in names if names.count(name) > 1 or name == AUTHORITY}
    if conflicting:
        raise NotIssued(
            f"{', '.join(sorted(conflicting))}: names must be unique, and {AUTHORITY!r} is reserved"
        )
    existing = [path for name in names for path in _paths(folder, name) if path.exists()]
    if existing:
        text = f"{', '.join(map(str, existing))} already exists; nothing was changed. "
        renewable = [name for name in names if _has_both_files(folder, name)]
        if renewable:
            command = shlex.join(["taskq", "certs", "renew", str(folder), *renewable])
            text += f"To renew with the same hosts, run `{command}`. "
        raise NotIssued(f"{text}To create it again, move the old file away")
    authority, is_new_authority = _load_or_create_authority(folder)
    try:
        pairs = {name: authority.issue_node(name, hosts, days) for name, hosts in nodes.items()}
    except ValueError as error:
        raise NotIssued(str(error)) from error
    pairs |= {name: authority.issue_client(name, days) for name in clients}
    if is_new_authority:
        _store_authority(folder, authority)
    signed = [_write(folder, name, pair) for name, pair in pairs.items()]
    ca_file, _ = _paths(folder, AUTHORITY)
    node_count = len(nodes)
    return Issued(ca_file, is_new_authority, nodes=signed[:node_count], clients=signed[node_count:])


def renew(folder: Path, names: Sequence[str], days: float) -> list[Signed]:
    """Replaces the certificates and keys of `names`. If `names` is empty, replaces them all.

    The folder's authority signs the new certificates. Raises `NotIssued` or OSError.
    """
    authority, is_new_authority = _load_or_create_authority(folder)
    if is_new_authority:
        raise NotIssued(f"{folder} has no ca.pem and ca.key: it is not a folder of certificates")
    existing = _certificates(folder)
    unknown = [name for name in names if name not in existing]
    if unknown:
        text = f"has no certificate and key for {', '.join(unknown)}"
        raise NotIssued(f"{folder} {text}; it has {', '.join(existing) or 'none'}")
    if not existing:
        # The folder may have been used only for a shared certificate in a Kubernetes Secret.
        raise NotIssued(
            f"{folder} has only an authority. To renew a Secret, run the command that made it again"
        )
    selected_names = names or existing
    pairs = {name: authority.renew(name, existing[name], days) for name in selected_names}
    return [_replace(folder, name, pair) for name, pair in pairs.items()]


def issue_shared(folder: Path, hosts: Sequence[str], days: float) -> SharedCertificate:
    """Issues one certificate for all nodes, and returns it without storing it.

    Creates the authority if necessary. Raises `NotIssued` or OSError.
    """
    authority, is_new_authority = _load_or_create_authority(folder)
    nodes = [name for name, certificate in _certificates(folder).items() if certificate.serves]
    # List the node ids in the shared certificate. A node that still uses its own certificate
    # requires a peer's node id in the peer's certificate.
    node_ids = nodes
    if len(nodes) == 1:
        # With exactly one node id, the certificate would not count as shared (see `sharing.py`).
        node_ids = []
    try:
        pair = authority.issue_shared([*hosts, *node_ids], days)
    except ValueError as error:
        raise NotIssued(str(error)) from error
    if is_new_authority:
        _store_authority(folder, authority)
    signed = [Signed(name, *_paths(folder, name)) for name in nodes]
    ca_file, _ = _paths(folder, AUTHORITY)
    return SharedCertificate(pair, ca_file, is_new_authority, signed)


def _certificates(folder: Path) -> dict[str, Certificate]:
    """Returns the certificate of each node and client that has both of its files, by name."""
    found = {}
    for path in sorted(folder.glob("*.pem")):
        if not _has_both_files(folder, path.stem):
            continue
        try:
            first = read_certificates(path)[0]
        except ValueError as error:
            raise NotIssued(f"{path} contains no valid certificate") from error
        if not first.authority:
            found[path.stem] = first
    return found


def _has_both_files(folder: Path, name: str) -> bool:
    return all(path.exists() for path in _paths(folder, name))


def _paths(folder: Path, name: str) -> tuple[Path, Path]:
    return folder / f"{name}.pem", folder / f"{name}.key"


def _load_or_create_authority(folder: Path) -> tuple[Authority, bool]:
    """Returns the folder's authority, and whether it is new. A new authority is not stored yet."""
    cert_file, key_file = _paths(folder, AUTHORITY)
    files_exist = [cert_file.exists(), key_file.exists()]
    if not any(files_exist):
        return Authority.new(), True
    if not all(files_exist):
        raise NotIssued(f"{folder} has only one of ca.pem and ca.key, and signing needs both")
    try:
        certificate = _read_pem(cert_file, CERTIFICATE)
        authority = Authority(Pair(certificate, _read_pem(key_file, PRIVATE_KEY)))
        validity_problem = read_certificates(cert_file)[0].outside(datetime.now(UTC))
        if validity_problem:
            raise ValueError(validity_problem)
        return authority, False
    except ValueError as error:
        raise NotIssued(f"{cert_file} and {key_file} cannot sign certificates: {error}") from error


def _read_pem(path: Path, wanted: str) -> bytes:
    try:
        return pem_of(path.read_bytes(), wanted)
    except NotPem as error:
        raise ValueError(f"{path.name} {error}") from None


def _store_authority(folder: Path, authority: Authority) -> None:
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    _write(folder, AUTHORITY, authority.pair)


def _replace(folder: Path, name: str, pair: Pair) -> Signed:
    """Replaces a certificate and its key, and keeps the files' mode and owner.

    Each file is replaced atomically, because a node may be reading it.
    """
    paths = _paths(folder, name)
    with TemporaryDirectory(dir=folder) as temporary:
        _write(Path(temporary), name, pair)
        new_paths = _paths(Path(temporary), name)
        for new, old in zip(new_paths, paths, strict=True):
            shutil.copymode(old, new)
            with suppress(PermissionError):
                os.chown(new, old.stat().st_uid, old.stat().st_gid)
        for new, old in zip(new_paths, paths, strict=True):
            new.replace(old)
    return Signed(name, *paths)


def _write(folder: Path, name: str, pair: Pair) -> Signed:
    paths = _paths(folder, name)
    for path, content in zip(paths, pair, strict=True):
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with open(descriptor, "wb") as file:
            file.write(content)
    return Signed(name, *paths)
