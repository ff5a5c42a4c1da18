"""Reads and writes `node.json`, which says to which node and cluster a data folder belongs.

This identity file is the first file in a new folder, and is always replaced atomically. A folder
that has data but no identity file is refused. Treating it as new would make the node forget its
Raft votes and log entries.
"""

import json
import uuid
import zlib
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from cluster.storage.errors import DataDamaged, NewerFormat, NoIdentity
from cluster.storage.folder.files import write_whole

IDENTITY_FORMAT = 1
IDENTITY_NAME = "node.json"


@dataclass(frozen=True, slots=True)
class Identity:
    """The content of the identity file."""

    node_id: str
    # The id of the cluster. It is empty while the node waits to found a cluster with other nodes.
    cluster_id: str
    # A random id that distinguishes this folder from other folders that the node has had. A member
    # gets a new one whenever it loses its log, so that earlier copies of the folder differ too.
    disk_id: str
    # Whether the folder has ever had a log. If so, a missing log means that data was lost.
    log_created: bool = False
    # How the cluster was founded, including its first members. The values are strings, or
    # dictionaries of strings. Empty for a single broker.
    founding: dict[str, Any] = field(default_factory=dict)
    # The index and term of the newest membership entry, or (0, 0). They are recorded here before
    # the entry is written to the log, so that the node can notice if the log loses the entry.
    members: tuple[int, int] = (0, 0)

    def with_log(self) -> Identity:
        """Returns a copy with `log_created` set."""
        return replace(self, log_created=True)

    def with_new_disk_id(self) -> Identity:
        """Returns a copy with another random disk id."""
        return replace(self, disk_id=uuid.uuid4().hex)


def new_identity(node_id: str) -> Identity:
    """Returns an identity with random cluster and disk ids."""
    return Identity(node_id, cluster_id=uuid.uuid4().hex, disk_id=uuid.uuid4().hex)


def encode_identity(identity: Identity) -> bytes:
    """Returns the file's content: readable JSON, with a checksum to detect damage."""
    body: dict[str, object] = {
        "format": IDENTITY_FORMAT,
        "node_id": identity.node_id,
        "cluster_id": identity.cluster_id,
        "disk_id": identity.disk_id,
        "log_created": identity.log_created,
        "founding": identity.founding,
    }
    if identity.members != (0, 0):  # the field is optional: files from version 0.1.0 lack it
        body["members"] = list(identity.members)
    body["checksum"] = _checksum(body)
    return json.dumps(body, indent=2).encode() + b"\n"


def _checksum(body: dict[str, object]) -> str:
    kept = {key: value for key, value in body.items() if key != "checksum"}
    encoded = json.dumps(kept, sort_keys=True).encode()
    return f"{zlib.crc32(encoded):08x}"


def decode_identity(path: Path, content: bytes) -> Identity:
    """Parses the content of the identity file at `path`. Raises DataDamaged or NewerFormat."""
    try:
        body = json.loads(content)
        version = body["format"]
        if isinstance(version, int) and version > IDENTITY_FORMAT:
            raise NewerFormat(path, version, IDENTITY_FORMAT)
        if version != IDENTITY_FORMAT or body["checksum"] != _checksum(body):
            raise DataDamaged(path, "the identity file does not match its checksum")
        index, term = body.get("members", (0, 0))
        return Identity(
            str(body["node_id"]),
            str(body["cluster_id"]),
            str(body["disk_id"]),
            bool(body["log_created"]),
            dict(body["founding"]),
            (int(index), int(term)),
        )
    except (ValueError, KeyError, TypeError) as error:
        raise DataDamaged(path, f"the identity file is unreadable ({error})") from error


def read_identity(path: Path) -> Identity | None:
    """Reads an identity file, or returns None if it is missing.

    Raises DataDamaged or NewerFormat.
    """
    try:
        return decode_identity(path, path.read_bytes())
    except FileNotFoundError:
        return None


def require_identity(folder: Path) -> Identity:
    """Returns a data folder's identity. Raises NoIdentity, DataDamaged or NewerFormat."""
    identity = read_identity(folder / IDENTITY_NAME)
    if identity is None:
        raise NoIdentity(f"{folder} has no {IDENTITY_NAME}; it is not a node's data folder")
    return identity


def write_identity(path: Path, identity: Identity) -> None:
    """Replaces the identity file atomically and durably. Raises OSError."""
    write_whole(path, encode_identity(identity))
