"""How the paths in a command follow a deploy."""

import pytest

from taskq.cli.local.processes.working_folder import WorkingFolder


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("HOME/r1/.venv/bin/uvicorn", "HOME/r2/.venv/bin/uvicorn"),
        ("--chdir=HOME/r1", "--chdir=HOME/r2"),
        ("cd HOME/r1/ && serve http://shop", "cd HOME/r2/ && serve http://shop"),
        ("HOME/current/serve", "HOME/current/serve"),
        ("HOME/r10/serve", "HOME/r10/serve"),
        ("HOME/r1.log", "HOME/r1.log"),
        ("/backupHOME/r1", "/backupHOME/r1"),
    ],
)
def test_only_paths_in_the_first_release_are_translated(text, expected, tmp_path, monkeypatch):
    home = tmp_path.resolve()
    (home / "r1").mkdir()
    (home / "current").symlink_to("r1")
    monkeypatch.chdir(home / "current")
    folder = WorkingFolder()
    text = text.replace("HOME", str(home))
    assert folder.follow_in_text(text) == text

    (home / "current").unlink()
    (home / "current").symlink_to("r2")
    assert folder.follow_in_text(text) == expected.replace("HOME", str(home))
