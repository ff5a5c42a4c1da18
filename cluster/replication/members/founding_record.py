"""Stores a node's progress in founding its cluster, and checks what a data folder was used for.

The *founding record* is the field `founding` of the folder's identity file. A proposed cluster id
is stored only in that record, and is copied to `Identity.cluster_id` once the cluster is formed. A
single broker has a cluster id but no founding record.

A node calls `claim_folder` before it opens anything else in the folder (rule A9 in
`cluster/DESIGN.md`).
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Protocol

from cluster.storage.errors import FolderRefused
from cluster.storage.folder.identity import Identity

# The longest node id, cluster id or disk id.
ID_SIZE_MAX = 64
MEMBER_COUNT_MAX = 100


class FoundingStage(StrEnum):
    """A node's stage in founding a cluster. A node never returns to an earlier stage."""

    EMPTY = "empty"
    PREPARED = "prepared"  # it has accepted a cluster id, which may still be replaced
    FORMED = "formed"  # it belongs to the cluster permanently


@dataclass(frozen=True, slots=True)
class FoundingRecord:
    """A node's stored progress in founding its cluster."""

    stage: FoundingStage = FoundingStage.EMPTY
    cluster_id: str = ""
    # Maps each founding member's id to its disk id. It is empty until the cluster is formed.
    disks: Mapping[str, str] = field(default_factory=dict)

    @property
    def formed(self) -> bool:
        return self.stage is FoundingStage.FORMED


class OtherFolder(FolderRefused):
    """The folder does not fit the configuration, or its founding record is invalid."""


class Folder(Protocol):
    """The part of a data folder that founding needs."""

    @property
    def identity(self) -> Identity: ...
    def update_identity(self, identity: Identity) -> None: ...


def record_of(identity: Identity) -> FoundingRecord:
    """Returns the founding record of a member's folder. Raises OtherFolder if it is invalid."""
    body = identity.founding
    try:
        disks = {str(node_id): str(disk_id) for node_id, disk_id in body["disks"].items()}
        record = FoundingRecord(FoundingStage(body["stage"]), str(body["cluster_id"]), disks)
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise OtherFolder(f"the founding record of {identity.node_id} is unreadable") from error
    expected_cluster_id = record.cluster_id if record.formed else ""
    if identity.cluster_id != expected_cluster_id:
        raise OtherFolder(
            f"the folder of {identity.node_id} names cluster {identity.cluster_id or '(none)'}, "
            f"its founding record {record.cluster_id or '(none)'} ({record.stage})"
        )
    return record


def with_record(identity: Identity, record: FoundingRecord) -> Identity:
    """Returns a copy of the identity that contains this founding record."""
    body: dict[str, object] = {
        "stage": record.stage.value,
        "cluster_id": record.cluster_id,
        "disks": dict(record.disks),
    }
    cluster_id = record.cluster_id if record.formed else ""
    return replace(identity, cluster_id=cluster_id, founding=body)


def as_only_member(identity: Identity) -> Identity:
    """Converts a single broker's identity into that of its cluster's only founding member."""
    disks = {identity.node_id: identity.disk_id}
    return with_record(identity, FoundingRecord(FoundingStage.FORMED, identity.cluster_id, disks))


def claim_folder(folder: Folder, *, member: bool) -> None:
    """Checks that the folder suits this kind of node.

    `member` is true for a member of a cluster, and false for a single broker. A member's new folder
    gets an empty founding record.

    Raises `OtherFolder`, without changing anything, if the folder is of the other kind. Raises
    `StorageFailed` if the record cannot be written.
    """
    identity = folder.identity
    if not member:
        if identity.founding:
            raise OtherFolder(
                f"the data folder belongs to {identity.node_id}, a member of "
                f"{_cluster_in_words(identity)}. Set raft.enabled: true: without it this node"
                f" would be a second cluster with the same tasks"
            )
        return
    if identity.founding:
        record_of(identity)  # raises if the record is invalid
        return
    if identity.log_created:
        raise OtherFolder(
            f"the data folder belongs to a single broker (cluster {identity.cluster_id}), and "
            "raft.peers names other nodes. To keep its tasks, start it once with only itself in "
            "raft.peers, and then add the others with `taskq cluster add NODE ADDRESS`. To join "
            "an existing cluster, use an empty folder"
        )
    # The folder has no log, so it cannot contain any client's data yet.
    folder.update_identity(with_record(identity, FoundingRecord()))


def _cluster_in_words(identity: Identity) -> str:
    if identity.cluster_id:
        return f"cluster {identity.cluster_id}"
    return "a cluster that is being founded"
