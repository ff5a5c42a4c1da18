"""The check that an open database still has its files, which several threads make at once."""

import os

import pytest

from cluster.storage.errors import StorageFailed
from cluster.storage.folder.held_folder import HeldDatabase


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "CURRENT").write_text("MANIFEST-000002\n")
    (tmp_path / "MANIFEST-000002").touch()
    (tmp_path / "000003.log").touch()
    held = HeldDatabase(tmp_path, tables=set)
    yield held
    held.release()


def test_a_check_passes_if_another_one_sees_a_newer_write_ahead_file_meanwhile(folder, monkeypatch):
    real_listdir = os.listdir

    def list_and_get_overtaken(directory):
        monkeypatch.setattr(os, "listdir", real_listdir)
        names = real_listdir(directory)
        (directory / "000005.log").touch()
        folder._check_names()
        return names

    monkeypatch.setattr(os, "listdir", list_and_get_overtaken)
    folder.check()
    assert (folder.directory / "000005.log").exists()


def test_a_check_fails_if_the_newest_write_ahead_file_was_deleted(folder):
    newest = folder.directory / "000005.log"
    newest.touch()
    folder.check()
    newest.unlink()
    with pytest.raises(StorageFailed, match="the newest write-ahead file"):
        folder.check()
