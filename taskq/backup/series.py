"""Names new backups, finds the newest backup, and selects old backups for deletion.

Backups are kept in a *store*, which is a folder or an S3 prefix. A generated name contains the time
and the beginning of the cluster's id:

    taskq-20261226T021700.123Z-118fbd66351c.backup

When old backups are deleted, a chosen number is kept for each cluster, so clusters can share a
store. For example, backing up a new, empty cluster never deletes the backups of a lost cluster.

A store may also contain backups whose names lack the cluster's id. Version 0.2.0, for example,
wrote `taskq-20261226T021700Z.backup`. For such files, the time and the cluster are read from the
*head*, which is the file's first record.
"""

import io
import re
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from taskq.backup.file_format import END_SIZE, BackupHead, BackupReader, is_end
from taskq.backup.store import ARCHIVED, Store, StoreError

SUFFIX = ".backup"
# How many characters of the cluster's id appear in a name.
CLUSTER_LENGTH = 12
# How many bytes are read to get a file's head, which has about 300 bytes.
HEAD_SIZE_MAX = 4096
# An error message lists at most this many clusters.
NAMED_MAX = 5

_NAME = re.compile(
    r"taskq-(?P<time>\d{8}T\d{6}\.\d{3}Z)-(?P<cluster>[0-9a-f]{12})\.backup", re.ASCII
)
_NAME_OF_0_2 = re.compile(r"taskq-\d{8}T\d{6}Z\.backup", re.ASCII)
_EPOCH = datetime.fromtimestamp(0, UTC)


class Backup(NamedTuple):
    """A backup file in a store. Backups sort by the time at which they were taken."""

    taken: datetime
    name: str
    # The beginning of the cluster's id. It is empty if the name lacks the id and the file cannot be
    # read, because S3 has moved it to archive storage. `taken` is then unknown, too.
    cluster: str
    size: int


def name_for(head: BackupHead) -> str:
    """Returns the generated name for a new backup."""
    time = f"{_time_taken(head):%Y%m%dT%H%M%S}.{head.wall_ms % 1000:03}Z"
    return f"taskq-{time}-{head.cluster_id[:CLUSTER_LENGTH]}{SUFFIX}"


def is_generated(name: str) -> bool:
    """Returns whether taskq generated this name. Files with other names are never deleted."""
    return bool(_NAME.fullmatch(name) or _NAME_OF_0_2.fullmatch(name))


def backups(store: Store, wanted: Callable[[str], bool] = lambda name: True) -> list[Backup]:
    """Returns the backups for which `wanted(name)` is true, newest first."""
    found = []
    for name, size in store.sizes(SUFFIX).items():
        if wanted(name):
            backup = _identify(store, name, size)
            if backup is not None:
                found.append(backup)
    return sorted(found, reverse=True)


def is_complete(store: Store, backup: Backup) -> bool | None:
    """Returns whether a backup ends with the record that marks a complete file.

    taskq publishes only complete backups, but a copy made by another program may be truncated.
    Returns None if S3 has archived the file, which makes it unreadable. Such a file is assumed to
    be complete, so `newest` and `surplus` test the result with `is not False`.
    """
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
    """Returns the newest complete backup of the cluster whose id begins with `cluster_id`.

    `on_skipped` is called for each backup that is skipped as incomplete or unidentifiable. Raises
    StoreError if no complete backup is found, or if several clusters match.
    """
    newest_by_cluster: dict[str, Backup] = {}
    id_prefix = cluster_id[:CLUSTER_LENGTH]
    for backup in backups(store):
        is_identified = bool(backup.cluster)
        if is_identified and not backup.cluster.startswith(id_prefix):
            continue
        if backup.cluster in newest_by_cluster:
            continue  # A newer backup of this cluster has been found already.
        if is_identified and is_complete(store, backup) is not False:
            newest_by_cluster[backup.cluster] = backup
        else:
            on_skipped(backup)
    if not newest_by_cluster:
        of_cluster = f" of cluster {cluster_id}" if cluster_id else ""
        raise StoreError(f"there is no complete backup{of_cluster} (*{SUFFIX}) in {store.path('')}")
    if len(newest_by_cluster) > 1:
        paths = [f"\n  {store.path(backup.name)}" for backup in newest_by_cluster.values()]
        raise StoreError(
            f"There are backups of {len(newest_by_cluster)} clusters in {store.path('')}. Specify a"
            " backup, or pass --cluster ID (restore.cluster in the Helm chart). The newest of each"
            f" cluster:{''.join(paths[:NAMED_MAX])}"
        )
    return next(iter(newest_by_cluster.values()))


def surplus(store: Store, new: BackupHead, keep: int) -> Iterator[Backup]:
    """Yields the backups to delete, so that `new` and `keep - 1` older complete backups remain.

    Backups taken after `new` are never deleted. Otherwise, two commands that run at the same time
    could delete each other's backups.
    """
    kept = 1  # `new` is the first of the backups to keep.
    for backup in backups(store, is_generated):
        if backup.cluster != new.cluster_id[:CLUSTER_LENGTH] or backup.taken >= _time_taken(new):
            continue
        if kept >= keep:
            yield backup
        elif is_complete(store, backup) is not False:
            kept += 1


def _identify(store: Store, name: str, size: int) -> Backup | None:
    """Identifies a file by its name or head. Returns None if it is missing or is not a backup."""
    try:
        generated = _NAME.fullmatch(name)
        if generated:
            taken = datetime.fromisoformat(generated["time"])
            return Backup(taken, name, generated["cluster"], size)
        start = store.read(name, 0, min(size, HEAD_SIZE_MAX)) if size else b""
        head = BackupReader(io.BytesIO(start)).head
    except ValueError, FileNotFoundError:
        return None
    except StoreError as error:
        if error.code != ARCHIVED:
            raise
        return Backup(taken=_EPOCH, name=name, cluster="", size=size)
    return Backup(_time_taken(head), name, head.cluster_id[:CLUSTER_LENGTH], size)


def _time_taken(head: BackupHead) -> datetime:
    return _EPOCH + timedelta(milliseconds=head.wall_ms)
