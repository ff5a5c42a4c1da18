"""The backups of one folder or prefix: their names, the newest one, and those to delete.

A generated name has the time and the beginning of the cluster's id:

    taskq-20261226T021700.123Z-118fbd66351c.backup

Backups are counted for each cluster. So clusters may share a store, and a new, empty cluster never
displaces the backups of the one that was lost. The jobs of version 0.2.0 wrote
taskq-20261226T021700Z.backup. For those, and for other files that end in .backup, the time and the
cluster are read from the head.
"""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from taskq.backup.file_format import END_SIZE, BackupHead, BackupReader, is_end
from taskq.backup.store import ARCHIVED, Store, StoreError

SUFFIX = ".backup"
CLUSTER_LENGTH = 12
# A head has about 300 bytes.
HEAD_SIZE_MAX = 4096
# How many clusters an error lists.
NAMED_MAX = 5

_NAME = re.compile(r"taskq-(\d{8}T\d{6}\.\d{3}Z)-([0-9a-f]{12})\.backup", re.ASCII)
_NAME_OF_0_2 = re.compile(r"taskq-\d{8}T\d{6}Z\.backup", re.ASCII)
_EPOCH = datetime.fromtimestamp(0, UTC)


class Backup(NamedTuple):
    """A file of a store. `cluster`: the beginning of its cluster's id. It is empty, and `taken`
    means nothing, if only the head tells them and the file is archived."""

    taken: datetime
    name: str
    cluster: str
    size: int


def name_for(head: BackupHead) -> str:
    """The name of a new backup."""
    time = f"{_taken(head):%Y%m%dT%H%M%S}.{head.wall_ms % 1000:03}Z"
    return f"taskq-{time}-{head.cluster_id[:CLUSTER_LENGTH]}{SUFFIX}"


def is_generated(name: str) -> bool:
    """Whether taskq chose this name. No other file is ever deleted."""
    return bool(_NAME.fullmatch(name) or _NAME_OF_0_2.fullmatch(name))


def backups(store: Store, wanted: Callable[[str], bool] = lambda name: True) -> list[Backup]:
    """The backups with a wanted name, the newest first."""
    names = [one for one in store.sizes(SUFFIX).items() if wanted(one[0])]
    return sorted(filter(None, (_backup(store, *one) for one in names)), reverse=True)


def is_complete(store: Store, backup: Backup) -> bool | None:
    """Whether a backup has its end. A copy that another program made may have been cut.
    None if it is archived: it then counts as complete, because it was when taskq wrote it."""
    try:
        start = backup.size - END_SIZE
        return start > 0 and is_end(store.read(backup.name, start, END_SIZE))
    except FileNotFoundError:
        return False
    except StoreError as error:
        if error.code != ARCHIVED:
            raise
        return None


def newest(store: Store, cluster_id: str, on_skipped: Callable[[Backup], None]) -> Backup:
    """The newest complete backup of the cluster whose id begins with `cluster_id`. Raises
    StoreError if there is none, or if there are several such clusters."""
    found: dict[str, Backup] = {}
    for one in backups(store):
        is_other = one.cluster and not one.cluster.startswith(cluster_id[:CLUSTER_LENGTH])
        if one.cluster in found or is_other:
            continue
        if one.cluster and is_complete(store, one) is not False:
            found[one.cluster] = one
        else:
            on_skipped(one)
    if not found:
        whose = f" of cluster {cluster_id}" if cluster_id else ""
        raise StoreError(f"there is no complete backup{whose} (*{SUFFIX}) in {store.path('')}")
    if len(found) > 1:
        paths = [f"\n  {store.path(one.name)}" for one in found.values()]
        raise StoreError(
            f"There are backups of {len(found)} clusters in {store.path('')}. Specify a backup, or"
            " pass --cluster ID (restore.cluster in the Helm chart). The newest of each"
            f" cluster:{''.join(paths[:NAMED_MAX])}"
        )
    return next(iter(found.values()))


def surplus(store: Store, new: BackupHead, keep: int) -> Iterator[Backup]:
    """The backups to delete so that the new one and `keep - 1` complete older ones remain.

    Backups that are newer than the new one are left out: otherwise two commands that run at once
    could delete each other's.
    """
    kept = 1
    for one in backups(store, is_generated):
        if one.cluster != new.cluster_id[:CLUSTER_LENGTH] or one.taken >= _taken(new):
            continue
        if kept >= keep:
            yield one
        elif is_complete(store, one) is not False:
            kept += 1


def _backup(store: Store, name: str, size: int) -> Backup | None:
    """None if the file is not a backup, or has just been deleted."""
    try:
        if generated := _NAME.fullmatch(name):
            return Backup(datetime.fromisoformat(generated[1]), name, generated[2], size)
        start = store.read(name, 0, min(size, HEAD_SIZE_MAX)) if size else b""
        head = BackupReader(io.BytesIO(start)).head
    except (ValueError, FileNotFoundError):
        return None
    except StoreError as error:
        if error.code != ARCHIVED:
            raise
        return Backup(_EPOCH, name, "", size)
    return Backup(_taken(head), name, head.cluster_id[:CLUSTER_LENGTH], size)


def _taken(head: BackupHead) -> datetime:
    return _EPOCH + timedelta(milliseconds=head.wall_ms)
