"""The founding record on a node's disk, and whether a folder fits the node's configuration (A9).

The record is a part of the identity file. `founding` has the stage, the cluster id and the disk
ids. The identity's own cluster id stays empty until the cluster is formed. The folder of a single
broker has a cluster id and no record. The node calls `claim_folder` before it opens anything else.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any, Protocol

from cluster.storage.errors import FolderRefused
from cluster.storage.folder.identity import Identity

# A founding member's id, cluster id or disk id; also what `peers` can carry.
ID_SIZE_MAX = 64
MEMBER_COUNT_MAX = 100


class FoundingStage(StrEnum):
    """How far this node has come. It never goes back."""

    EMPTY = "empty"
    PREPARED = "prepared"  # it has accepted a cluster id, which may still be replaced
    FORMED = "formed"  # it belongs to the cluster for good


@dataclass(frozen=True, slots=True)
class FoundingRecord:
    """`disks`: node id -> disk id of every founding member; empty until the cluster is formed."""

    stage: FoundingStage = FoundingStage.EMPTY
    cluster_id: str = ""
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
    """The founding record of a member's folder. Raises OtherFolder if it is invalid."""
    body = identity.founding
    try:
        disks = {str(node_id): str(disk_id) for node_id, disk_id in body["disks"].items()}
        record = FoundingRecord(FoundingStage(body["stage"]), str(body["cluster_id"]), disks)
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise OtherFolder(f"the founding record of {identity.node_id} is unreadable") from error
    if identity.cluster_id != (record.cluster_id if record.formed else ""):
        raise OtherFolder(
            f"the folder of {identity.node_id} names cluster {identity.cluster_id or '(none)'}, "
            f"its founding record {record.cluster_id or '(none)'} ({record.stage})"
        )
    return record


def with_record(identity: Identity, record: FoundingRecord) -> Identity:
    """The identity with this founding record."""
    body: dict[str, Any] = {
        "stage": record.stage.value,
        "cluster_id": record.cluster_id,
        "disks": dict(record.disks),
    }
    cluster_id = record.cluster_id if record.formed else ""
    return replace(identity, cluster_id=cluster_id, founding=body)


def as_only_member(identity: Identity) -> Identity:
    """The identity of a single broker that has become the only founding member of its cluster."""
    disks = {identity.node_id: identity.disk_id}
    return with_record(identity, FoundingRecord(FoundingStage.FORMED, identity.cluster_id, disks))


def claim_folder(folder: Folder, *, member: bool) -> None:
    """Checks that a folder belongs to a member of a cluster (`raft.enabled: true`), or to a single
    broker. A new folder becomes what is wanted.

    Raises OtherFolder, with nothing changed, and StorageFailed.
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
        record_of(identity)
        return
    if identity.log_created:
        raise OtherFolder(
            f"the data folder belongs to a single broker (cluster {identity.cluster_id}), and "
            "raft.peers names other nodes. To keep its tasks, start it once with only itself in "
            "raft.peers, and then add the others with `taskq cluster add NODE ADDRESS`. To join "
            "an existing cluster, use an empty folder"
        )
    # The folder has no data yet: its log is created before the first answer to a client.
    folder.update_identity(with_record(identity, FoundingRecord()))


def _cluster_in_words(identity: Identity) -> str:
    return (
        f"cluster {identity.cluster_id}"
        if identity.cluster_id
        else "a cluster that is being founded"
    )
