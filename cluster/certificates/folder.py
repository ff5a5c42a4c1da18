"""A folder with an authority and its certificates: `ca.pem`, `ca.key`, NAME.pem and NAME.key.

No file is ever overwritten. The authority of a folder stays and signs later certificates, too. Only
the owner can read the files (mode 0600).
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from cluster.certificates.authority import Authority, Pair

AUTHORITY = "ca"


class FolderRefused(Exception):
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


def issue(
    folder: Path, nodes: Mapping[str, Sequence[str]], clients: Sequence[str], days: float
) -> Issued:
    """Makes certificates for nodes (id -> hosts) and clients, which are valid for `days`. If the
    folder has no authority, it is made first. Raises FolderRefused, and OSError if a file cannot be
    written."""
    names = [*nodes, *clients]
    double = {name for name in names if names.count(name) > 1 or name == AUTHORITY}
    if double:
        raise FolderRefused(
            f"{', '.join(sorted(double))}: names must be unique, and {AUTHORITY!r} is reserved"
        )
    taken = [path for name in names for path in _paths(folder, name) if path.exists()]
    if taken:
        text = "already exists; nothing was changed. To create it again, move the old file away"
        raise FolderRefused(f"{', '.join(map(str, taken))} {text}")
    authority, new = _authority(folder)
    try:
        pairs = {name: authority.issue_node(name, hosts, days) for name, hosts in nodes.items()}
    except ValueError as error:
        raise FolderRefused(str(error)) from error
    pairs |= {name: authority.issue_client(name, days) for name in clients}
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    if new:
        _write(folder, AUTHORITY, authority.pair)
    signed = [_write(folder, name, pair) for name, pair in pairs.items()]
    count = len(nodes)
    return Issued(_paths(folder, AUTHORITY)[0], new, signed[:count], signed[count:])


def _paths(folder: Path, name: str) -> tuple[Path, Path]:
    return folder / f"{name}.pem", folder / f"{name}.key"


def _authority(folder: Path) -> tuple[Authority, bool]:
    paths = _paths(folder, AUTHORITY)
    there = [path.exists() for path in paths]
    if not any(there):
        return Authority.new(), True
    if not all(there):
        raise FolderRefused(f"{folder} has only one of ca.pem and ca.key, and signing needs both")
    try:
        pair = Pair(certificate=paths[0].read_bytes(), key=paths[1].read_bytes())
        return Authority(pair), False
    except ValueError as error:
        raise FolderRefused(
            f"{paths[0]} and {paths[1]} cannot sign certificates: {error}"
        ) from error


def _write(folder: Path, name: str, pair: Pair) -> Signed:
    paths = _paths(folder, name)
    for path, content in zip(paths, pair, strict=True):
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with open(descriptor, "wb") as file:
            file.write(content)
    return Signed(name, *paths)
