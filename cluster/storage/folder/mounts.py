"""Finds mount points, so that a node can notice that its data disk is not mounted.

The mount table is read from `/proc/self/mountinfo`, which proc(5) describes.
"""

import re
from pathlib import Path

from cluster.storage.errors import StorageFailed

MOUNT_TABLE = Path("/proc/self/mountinfo")
_MOUNT_POINT_FIELD = 4  # the position of the mount point in a line of the table
# The table writes special characters as octal escapes, such as \040 for a space.
_ESCAPED = re.compile(r"\\([0-7]{3})")


def _mount_points_among(paths: set[Path]) -> set[Path]:
    """Returns the members of `paths` that are mount points. Raises OSError.

    On a system without /proc, such as macOS, bind mounts are not found.
    """
    try:
        lines = MOUNT_TABLE.read_text("utf-8", "surrogateescape").splitlines()
    except FileNotFoundError:
        return {path for path in paths if path.is_mount()}
    escaped_points = [line.split(" ")[_MOUNT_POINT_FIELD] for line in lines]
    return paths & {Path(_ESCAPED.sub(_unescape, point)) for point in escaped_points}


def _unescape(escaped: re.Match[str]) -> str:
    return chr(int(escaped[1], 8))


def require_mount(point: Path | None) -> None:
    """Raises StorageFailed if `point` is given and no file system is mounted there."""
    if point is not None and not _mount_points_among({point.resolve()}):
        raise StorageFailed(f"no disk is mounted at {point} (persistence.expect_mount)")


def mount_point_of(path: Path) -> Path:
    """Returns the nearest mount point at or above `path`, which need not exist. Raises OSError."""
    real = path.resolve()
    found = _mount_points_among({real, *real.parents})
    return max(found, key=lambda point: len(point.parts), default=Path("/"))
