"""Unpacks the archived data folders of released versions."""

import tarfile
from pathlib import Path


def unpack_archive(archive: Path, target: Path) -> None:
    with tarfile.open(archive) as packed:
        # Python 3.11.2, which Debian 12 has, knows no filters. Later ones warn without one.
        packed.extraction_filter = getattr(tarfile, "data_filter", None)
        packed.extractall(target)
