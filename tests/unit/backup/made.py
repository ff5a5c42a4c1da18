"""Creates small backups of fictitious clusters."""

from taskq.backup.file_format import BackupHead, BackupWriter
from taskq.backup.series import name_for
from taskq.backup.store import Store

DAY_MS = 86_400_000


def head_of(day: int, cluster: str = "a") -> BackupHead:
    return BackupHead(cluster * 32, "n1", "1.2.3", 77, (4, 5), 1, 3, 1, False, day * DAY_MS + 7)


def put(store: Store, head: BackupHead, name: str = "", chunk: bytes = b"chunk") -> str:
    """Writes a backup and returns its name."""
    name = name or name_for(head)
    with BackupWriter(store.create(name, overwrite=False)) as writer:
        writer.begin(head)
        writer.add(chunk)
        writer.finish()
    return name
