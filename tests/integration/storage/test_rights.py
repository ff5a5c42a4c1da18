"""Other users cannot read what a node, a restore, a recovery or a repair writes."""

import os
import shutil
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster.replication.offline.recovering import recover
from cluster.replication.offline.repairing import repair
from cluster.replication.offline.restoring import restore
from cluster.storage.folder.rights import restrict_own_files, writing_privately
from tests.integration.backup.backed_up import make, reader_of
from tests.nodes import serving_node

USUAL_UMASK = 0o022
NOBODY = 65534


@pytest.fixture(autouse=True)
def usual_umask() -> Iterator[None]:
    previous = os.umask(USUAL_UMASK)
    yield
    assert os.umask(previous) == USUAL_UMASK


@pytest.fixture(scope="module")
def backup(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path, _ = make(tmp_path_factory.mktemp("backup"))
    return path


@pytest.fixture
def old_folder(backup: Path, tmp_path: Path) -> Path:
    """A data folder with the modes that version 0.6.0 gave."""
    folder = tmp_path / "data"
    restore(reader_of(backup), folder, "node1", member=False)
    for path in (folder, *folder.rglob("*")):
        path.chmod(0o755 if path.is_dir() else 0o644)
    return folder


def mode_of(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def open_to_others(folder: Path) -> list[str]:
    paths = [path for path in folder.rglob("*") if path.name != ".gitignore"]
    return sorted(path.name for path in paths if mode_of(path) & stat.S_IRWXO)


@pytest.mark.lengthy
def test_a_node_creates_its_folder_for_its_user_alone(tmp_path: Path) -> None:
    with serving_node(tmp_path) as node:
        assert mode_of(node.folder) == 0o700
        assert open_to_others(node.folder) == []


@pytest.mark.lengthy
def test_a_node_restricts_only_its_own_files_in_an_existing_folder(old_folder: Path) -> None:
    (old_folder / "log.txt").touch()
    (old_folder / "state.d").mkdir()
    (old_folder / "state.d" / "lock").touch()
    (old_folder / "log").chmod(0o2775)  # as with Kubernetes' fsGroup
    with serving_node(old_folder.parent):
        assert open_to_others(old_folder) == ["lock", "log.txt", "state.d"]
    assert mode_of(old_folder) == 0o755
    assert mode_of(old_folder / "log") == 0o2770
    assert mode_of(old_folder / "witness") == 0o640


def test_a_restore_creates_its_folder_for_its_user_alone(backup: Path, tmp_path: Path) -> None:
    folder = tmp_path / "parent" / "data"
    restore(reader_of(backup), folder, "node1", member=False)
    assert mode_of(folder) == 0o700
    assert mode_of(folder.parent) == 0o755


def test_a_restore_into_an_existing_folder_is_never_readable(backup: Path, tmp_path: Path) -> None:
    seen = []

    def look(_size: int) -> None:
        seen.append(open_to_others(tmp_path))

    restore(reader_of(backup), tmp_path, "node1", member=False, on_progress=look)
    assert seen
    assert not any(seen)
    assert open_to_others(tmp_path) == []


def test_a_recovery_restricts_old_and_new_files(backup: Path, tmp_path: Path) -> None:
    restore(reader_of(backup), tmp_path, "node1", member=True, address="127.0.0.1:1")
    (tmp_path / "node.json").chmod(0o644)
    recover(tmp_path)
    assert (tmp_path / "set-aside").is_dir()
    assert open_to_others(tmp_path) == []


def test_a_repair_restricts_files_only_once_it_is_confirmed(old_folder: Path) -> None:
    shutil.rmtree(old_folder / "log")
    before = open_to_others(old_folder)
    repair(old_folder, lambda _: False)
    assert open_to_others(old_folder) == before
    assert repair(old_folder, lambda _: True).is_repaired
    assert open_to_others(old_folder) == []


@pytest.mark.root
def test_what_root_writes_belongs_to_the_owner_of_the_folder(backup: Path, tmp_path: Path) -> None:
    os.chown(tmp_path, NOBODY, NOBODY)
    restore(reader_of(backup), tmp_path, "node1", member=False)
    paths = [path for path in tmp_path.rglob("*") if path.name != ".gitignore"]
    assert {path.stat().st_uid for path in paths} == {NOBODY}


@pytest.mark.root
def test_root_gives_away_nothing_that_is_only_linked(old_folder: Path, tmp_path: Path) -> None:
    foreign = tmp_path / "foreign"
    foreign.mkdir()
    (foreign / "linked").touch()
    (foreign / "inside").touch()
    (old_folder / "history").symlink_to(foreign / "linked")
    (old_folder / "set-aside").symlink_to(foreign)
    (old_folder / "log" / "folder").symlink_to(foreign)
    (old_folder / "log" / "000099.ldb").hardlink_to(foreign / "linked")
    os.chown(old_folder, NOBODY, NOBODY)

    with writing_privately(old_folder):
        pass

    assert (old_folder / "witness").stat().st_uid == NOBODY
    assert {path.stat().st_uid for path in (foreign, *foreign.iterdir())} == {0}


def test_a_data_folder_behind_a_link_is_restricted(old_folder: Path, tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(old_folder)
    restrict_own_files(tmp_path / "link")
    assert open_to_others(old_folder) == []


def test_a_refused_chmod_is_skipped(old_folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    chmod = os.chmod

    def refuse_witness(name: str, mode: int, dir_fd: int) -> None:
        if name == "witness":
            raise PermissionError
        chmod(name, mode, dir_fd=dir_fd)

    monkeypatch.setattr(os, "chmod", refuse_witness)
    restrict_own_files(old_folder)
    assert open_to_others(old_folder) == ["witness"]


def test_the_target_of_a_link_keeps_its_mode(old_folder: Path, tmp_path: Path) -> None:
    target = tmp_path / "notes.txt"
    target.touch()
    (old_folder / "history").symlink_to(target)
    restrict_own_files(old_folder)
    assert mode_of(target) == 0o644
