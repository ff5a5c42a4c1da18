"""Packs and unpacks the archived data folders of released versions."""

import tarfile
from pathlib import Path

# What another start makes anew.
LEFT_OUT = {"lock", "LOCK", "LOG", "LOG.old"}


def pack_archive(archive: Path, folders: dict[str, Path]) -> None:
    """Writes an archive that has each folder under its key."""
    with tarfile.open(archive, "w:gz") as packed:
        for name, folder in sorted(folders.items()):
            packed.add(folder, name, filter=_without_owner)


def _without_owner(info: tarfile.TarInfo) -> tarfile.TarInfo | None:
    if Path(info.name).name in LEFT_OUT:
        return None
    return info.replace(uid=0, gid=0, mtime=0, uname="", gname="", deep=False)


def unpack_archive(archive: Path, target: Path) -> None:
    with tarfile.open(archive) as packed:
        packed.extractall(target)
