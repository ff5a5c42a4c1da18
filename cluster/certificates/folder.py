"""A folder with an authority and its certificates: `ca.pem`, `ca.key`, NAME.pem and NAME.key.

Only `renew` replaces files. The authority of a folder stays and signs later certificates, too. Only
the owner can read new files (mode 0600).
"""

from __future__ import annotations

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

AUTHORITY = "ca"


class NotIssued(Exception):
    """Nothing was written. The message says why."""


class Signed(NamedTuple):
    """One certificate of the folder and its key."""

    name: str
    cert_file: Path
    key_file: Path


class Issued(NamedTuple):
    """The files that are there now. `new`: the authority was made, too."""

    ca_file: Path
    new: bool
    nodes: list[Signed]
    clients: list[Signed]


class SharedCertificate(NamedTuple):
    """The certificate of all nodes. `new`: the authority was made, too. `nodes`: those that have
    certificates of their own in the folder."""

    pair: Pair
    ca_file: Path
    new: bool
    nodes: list[Signed]


def issue(
    folder: Path, nodes: Mapping[str, Sequence[str]], clients: Sequence[str], days: float
) -> Issued:
    """Makes certificates for nodes (id -> hosts) and clients, which are valid for `days`. If the
    folder has no authority, it is made first. Raises FolderRefused, and OSError if a file cannot be
    written."""
    names = [*nodes, *clients]
    double = {name for name in names if names.count(name) > 1 or name == AUTHORITY}
    if double:
        raise NotIssued(
            f"{', '.join(sorted(double))}: names must be unique, and {AUTHORITY!r} is reserved"
        )
    taken = [path for name in names for path in _paths(folder, name) if path.exists()]
    if taken:
        text = f"{', '.join(map(str, taken))} already exists; nothing was changed. "
        if whole := [name for name in names if _is_whole(folder, name)]:
            command = shlex.join(["taskq", "certs", "renew", str(folder), *whole])
            text += f"To renew with the same hosts, run `{command}`. "
        raise NotIssued(f"{text}To create it again, move the old file away")
    authority, new = _authority(folder)
    try:
        pairs = {name: authority.issue_node(name, hosts, days) for name, hosts in nodes.items()}
    except ValueError as error:
        raise NotIssued(str(error)) from error
    pairs |= {name: authority.issue_client(name, days) for name in clients}
    if new:
        _found(folder, authority)
    signed = [_write(folder, name, pair) for name, pair in pairs.items()]
    count = len(nodes)
    return Issued(_paths(folder, AUTHORITY)[0], new, signed[:count], signed[count:])


def renew(folder: Path, names: Sequence[str], days: float) -> list[Signed]:
    """Replaces the certificates and keys of `names`, or all of the folder. The folder's authority
    signs them. Raises FolderRefused, and OSError."""
    authority, new = _authority(folder)
    if new:
        raise NotIssued(f"{folder} has no ca.pem and ca.key: it is not a folder of certificates")
    found = _certificates(folder)
    if unknown := [name for name in names if name not in found]:
        text = f"has no certificate and key for {', '.join(unknown)}"
        raise NotIssued(f"{folder} {text}; it has {', '.join(found) or 'none'}")
    if not found:
        raise NotIssued(
            f"{folder} has only an authority. To renew a Secret, run the command that made it again"
        )
    pairs = {name: authority.renew(name, found[name], days) for name in names or found}
    return [_replace(folder, name, pair) for name, pair in pairs.items()]


def issue_shared(folder: Path, hosts: Sequence[str], days: float) -> SharedCertificate:
    """Makes one certificate for all nodes, which is not stored. If the folder has no authority, it
    is made first. Raises FolderRefused, and OSError."""
    authority, new = _authority(folder)
    nodes = [name for name, one in _certificates(folder).items() if one.serves]
    try:
        # With a single id it would be the certificate of that node, which talks to no other.
        pair = authority.issue_shared([*hosts, *(nodes if len(nodes) > 1 else ())], days)
    except ValueError as error:
        raise NotIssued(str(error)) from error
    if new:
        _found(folder, authority)
    signed = [Signed(name, *_paths(folder, name)) for name in nodes]
    return SharedCertificate(pair, _paths(folder, AUTHORITY)[0], new, signed)


def _certificates(folder: Path) -> dict[str, Certificate]:
    """Name -> certificate, for the nodes and clients that have both files."""
    found = {}
    for path in sorted(folder.glob("*.pem")):
        if not _is_whole(folder, path.stem):
            continue
        try:
            first = read_certificates(path)[0]
        except ValueError as error:
            raise NotIssued(f"{path} contains no valid certificate") from error
        if not first.authority:
            found[path.stem] = first
    return found


def _is_whole(folder: Path, name: str) -> bool:
    return all(path.exists() for path in _paths(folder, name))


def _paths(folder: Path, name: str) -> tuple[Path, Path]:
    return folder / f"{name}.pem", folder / f"{name}.key"


def _authority(folder: Path) -> tuple[Authority, bool]:
    paths = _paths(folder, AUTHORITY)
    there = [path.exists() for path in paths]
    if not any(there):
        return Authority.new(), True
    if not all(there):
        raise NotIssued(f"{folder} has only one of ca.pem and ca.key, and signing needs both")
    try:
        pair = Pair(certificate=paths[0].read_bytes(), key=paths[1].read_bytes())
        authority = Authority(pair)
        if outside := read_certificates(paths[0])[0].outside(datetime.now(UTC)):
            raise ValueError(outside)
        return authority, False
    except ValueError as error:
        raise NotIssued(f"{paths[0]} and {paths[1]} cannot sign certificates: {error}") from error


def _found(folder: Path, authority: Authority) -> None:
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    _write(folder, AUTHORITY, authority.pair)


def _replace(folder: Path, name: str, pair: Pair) -> Signed:
    """A node may be reading the files: they appear whole, and keep their mode and owner."""
    paths = _paths(folder, name)
    with TemporaryDirectory(dir=folder) as spare:
        _write(Path(spare), name, pair)
        for new, old in zip(_paths(Path(spare), name), paths, strict=True):
            shutil.copymode(old, new)
            with suppress(PermissionError):
                os.chown(new, old.stat().st_uid, old.stat().st_gid)
        for new, old in zip(_paths(Path(spare), name), paths, strict=True):
            new.replace(old)
    return Signed(name, *paths)


def _write(folder: Path, name: str, pair: Pair) -> Signed:
    paths = _paths(folder, name)
    for path, content in zip(paths, pair, strict=True):
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with open(descriptor, "wb") as file:
            file.write(content)
    return Signed(name, *paths)
