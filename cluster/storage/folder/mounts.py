"""The mount points that this process sees (`/proc/self/mountinfo`, see proc(5))."""

from __future__ import annotations

import re
from pathlib import Path

from cluster.storage.errors import StorageFailed

_ESCAPED = re.compile(r"\\([0-7]{3})")


def mount_points() -> list[Path]:
    """All mount points, with bind mounts. Raises OSError."""
    lines = Path("/proc/self/mountinfo").read_text("utf-8", "surrogateescape").splitlines()
    return [Path(_ESCAPED.sub(_character, line.split(" ")[4])) for line in lines]


def _character(escaped: re.Match[str]) -> str:
    return chr(int(escaped[1], 8))


def require_mount(point: Path | None) -> None:
    """Raises StorageFailed if `point` is given and no file system is mounted there."""
    if point is not None and point.resolve() not in mount_points():
        raise StorageFailed(f"no disk is mounted at {point} (persistence.expect_mount)")


def mount_point_of(path: Path) -> Path:
    """The mount point of the file system for `path`, which need not exist. Raises OSError."""
    real = path.resolve()
    above = {real, *real.parents}
    found = (point for point in mount_points() if point in above)
    return max(found, key=lambda point: len(point.parts), default=Path("/"))
