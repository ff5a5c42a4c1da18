"""Mount points, with the kernel's table and on a system that has none."""

from pathlib import Path

import pytest

from cluster.storage.errors import StorageFailed
from cluster.storage.folder import mounts


def test_the_innermost_mount_point_of_the_table_counts(tmp_path, monkeypatch) -> None:
    table, disk = tmp_path / "mountinfo", tmp_path.resolve() / "my disk"
    written = str(disk).replace(" ", "\\040")
    table.write_text(f"1 0 8:1 / / rw - ext4 a rw\n2 1 8:2 / {written} rw - ext4 b rw\n")
    monkeypatch.setattr(mounts, "MOUNT_TABLE", table)
    assert mounts.mount_point_of(disk / "not yet") == disk
    assert mounts.mount_point_of(tmp_path) == Path("/")
    mounts.require_mount(disk)


def test_a_system_without_the_table_is_asked_for_each_folder(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(mounts, "MOUNT_TABLE", tmp_path / "missing")
    assert mounts.mount_point_of(Path("/dev/not yet")) == Path("/dev")
    mounts.require_mount(Path("/dev"))
    with pytest.raises(StorageFailed, match="no disk is mounted"):
        mounts.require_mount(tmp_path)
