"""Which changes restart a worker."""

import py_compile
from pathlib import Path

import pytest

from taskq.cli.local.workers.reloader import SourceFiles, drop_bytecode, folders_of

HOUR = 3600


def write(path: Path, text: str = "") -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def test_changes_in_several_steps_are_named_once(tmp_path: Path) -> None:
    edited, removed = write(tmp_path / "a.py"), write(tmp_path / "b.py")
    sources = SourceFiles([tmp_path])
    write(edited, "x = 1")
    assert sources.changed(HOUR) == []
    removed.unlink()
    made = write(tmp_path / "shop/new.py")
    assert sources.changed(2 * HOUR) == []
    assert sources.changed(3 * HOUR) == [edited, removed, made]
    assert sources.changed(4 * HOUR) == []


def test_other_files_do_not_count(tmp_path: Path) -> None:
    sources = SourceFiles([tmp_path])
    for name in (
        "db.sqlite3",
        ".#a.py",
        ".git/a.py",
        "node_modules/a.py",
        "e/pyvenv.cfg",
        "e/a.py",
    ):
        write(tmp_path / name)
    (tmp_path / "link.py").symlink_to("nothing")
    assert sources.changed(HOUR) == sources.changed(2 * HOUR) == []


def test_an_app_elsewhere_is_watched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    package = write(tmp_path / "src/far_shop/__init__.py", "raise SystemExit").parent
    here = write(tmp_path / "here/near_shop.py").parent
    monkeypatch.chdir(here)
    monkeypatch.syspath_prepend(package.parent)
    assert folders_of("far_shop.tasks:app") == [here, package]
    for target in ("near_shop:app", "missing_shop:app", "click:app", ":app"):
        assert folders_of(target) == [here]


def test_bytecode_is_dropped(tmp_path: Path) -> None:
    source = write(tmp_path / "a.py")
    compiled = Path(py_compile.compile(str(source)))
    drop_bytecode(source)
    assert not compiled.exists()
