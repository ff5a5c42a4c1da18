"""A folder is deleted whole, though its node puts files back meanwhile."""

import shutil
from pathlib import Path
from typing import Any

import pytest

from chaos.live import folder_faults
from chaos.live.folder_faults import ATTEMPTS_MAX, delete

really_remove = shutil.rmtree


def put_back(monkeypatch: pytest.MonkeyPatch, times: int) -> None:
    """After each of so many deletions a file is there again."""
    left = iter(range(times))

    def remove(folder: Path, **how: Any) -> None:
        really_remove(folder, **how)
        if next(left, None) is not None:
            folder.mkdir()
            (folder / "witness").touch()

    monkeypatch.setattr(folder_faults.shutil, "rmtree", remove)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "data" / "log").mkdir(parents=True)
    return tmp_path / "data"


def test_what_comes_back_is_deleted_again(monkeypatch: pytest.MonkeyPatch, folder: Path) -> None:
    put_back(monkeypatch, 3)
    delete(folder)
    assert not folder.exists()


def test_what_always_comes_back_is_told(monkeypatch: pytest.MonkeyPatch, folder: Path) -> None:
    put_back(monkeypatch, ATTEMPTS_MAX)
    with pytest.raises(OSError, match="cannot be deleted"):
        delete(folder)
