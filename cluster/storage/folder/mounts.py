"""The mount points that this process sees (`/proc/self/mountinfo`, see proc(5))."""

from __future__ import annotations

import re
from pathlib import Path

from cluster.storage.errors import StorageFailed

MOUNT_TABLE = Path("/proc/self/mountinfo")
_ESCAPED = re.compile(r"\\([0-7]{3})")


def _mount_points_among(paths: set[Path]) -> set[Path]:
    """Raises OSError. On a system without /proc, such as macOS, bind mounts are not found."""
    try:
        lines = MOUNT_TABLE.read_text("utf-8", "surrogateescape").splitlines()
    except FileNotFoundError:
        return {path for path in paths if path.is_mount()}
    return paths & {Path(_ESCAPED.sub(_character, line.split(" ")[4])) for line in lines}


def _character(escaped: re.Match[str]) -> str:
    return chr(int(escaped[1], 8))


def require_mount(point: Path | None) -> None:
    """Raises StorageFailed if `point` is given and no file system is mounted there."""
    if point is not None and not _mount_points_among({point.resolve()}):
        raise StorageFailed(f"no disk is mounted at {point} (persistence.expect_mount)")


def mount_point_of(path: Path) -> Path:
    """The mount point of the file system for `path`, which need not exist. Raises OSError."""
    real = path.resolve()
    found = _mount_points_among({real, *real.parents})
    return max(found, key=lambda point: len(point.parts), default=Path("/"))
