"""What `make release` checks before it builds, and what it leaves in its folder."""

import subprocess
import zipfile
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

from deploy.release import __main__ as command
from deploy.release.checksums import SUMS, deliver
from deploy.release.parts import Parts, check_licences
from deploy.release.programs import ReleaseFailed, run
from deploy.release.versions import problems_of, pythons_of

READY = {
    "pyproject.toml": '[project]\nversion = "1.2.0"',
    "CHANGELOG.md": "# Log\n\n## 1.2.0 (2027-02-28)\n### Highlights\n### What you must do\n"
    "### Workers\n\n## 1.1.0\n### Other",
    "README.md": "pip install taskq_cluster-1.2.0-py3-none-any.whl",
    "deploy/k8s/chart/Chart.yaml": "version: 1.2.0\nappVersion: 1.2.0",
    "deploy/k8s/one.yaml": "image: example.com/taskq:1.2.0\nnewTag: 1.2.0",
    "docs/upgrading-from-1.1.md": "taskq-cluster 1.1.0",
    "tests/formats/1.2.0/expected.json": "{}",
}


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Sources that are ready for a release."""
    for name, text in READY.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.setattr(command, "ROOT", tmp_path)
    return tmp_path


def test_this_tree_agrees_on_its_version() -> None:
    assert problems_of(command.ROOT) == []


def test_the_workflow_builds_every_part_for_every_python() -> None:
    jobs = yaml.safe_load((command.ROOT / ".github/workflows/release.yml").read_text())["jobs"]
    parts = jobs["make"]["strategy"]["matrix"]["include"][0]["parts"]
    assert {"sdist", "plyvel", *parts.split()} == set(command.PARTS)
    assert "make release PARTS=plyvel" in str(jobs["plyvel"])
    assert set(jobs["publish"]["needs"]) == set(jobs) - {"publish"}
    assert "'python-version-file': '.python-version'" in str(jobs["make"])
    for python in pythons_of(command.ROOT):
        assert python == (command.ROOT / ".python-version").read_text().strip()
        assert f"cp{python.replace('.', '')}-*" in str(jobs["wheels"])


@pytest.mark.parametrize(
    ("name", "before", "after", "problem"),
    [
        ("pyproject.toml", "1.2.0", "1.2", "is not the version of a release"),
        ("CHANGELOG.md", "(2027-02-28)", "(not released)", "the first entry is"),
        ("CHANGELOG.md", "02-28", "02-29", "the first entry is"),
        ("CHANGELOG.md", "## 1.2.0", "## 1.3.0", "the first entry is"),
        ("CHANGELOG.md", "### Highlights", "### Tasks\n### Highlights", "must open with"),
        ("CHANGELOG.md", "### What you must do\n", "", "must open with"),
        ("README.md", "1.2.0", "1.2.0.dev0", "README.md:1: names 1.2.0.dev0"),
        ("README.md", "_cluster-1.2.0", "-cluster[broker]==1.1.0", "README.md:1: names 1.1.0"),
        ("deploy/k8s/chart/Chart.yaml", "appVersion: 1.2", "appVersion: 1.1", "appVersion is 1.1"),
        ("deploy/k8s/one.yaml", "taskq:1.2", "taskq:1.1", "one.yaml:1: names 1.1.0"),
        ("deploy/k8s/one.yaml", "newTag: 1.2", "newTag: 1.1", "one.yaml:2: names 1.1.0"),
    ],
)
def test_a_disagreement_is_named(root: Path, name, before, after, problem) -> None:
    assert problems_of(root) == []
    (root / name).write_text(READY[name].replace(before, after))
    (found,) = problems_of(root)
    assert problem in found


def test_all_obstacles_are_told_before_anything_is_built(root: Path, monkeypatch) -> None:
    (root / "tests/formats/1.2.0/expected.json").unlink()
    monkeypatch.setenv("PATH", str(root))
    done = CliRunner().invoke(command.main, ["pure", "chart", "image", "--out", f"{root}/dist"])
    assert done.exit_code == 1
    for part in ("tests.formats.make", "`helm` is not", "`docker` is not", 'PARTS="sdist pure"'):
        assert part in done.output
    assert not (root / "dist").exists()


def test_changes_must_be_committed(root: Path) -> None:
    run("git", "init", folder=root)
    done = CliRunner().invoke(command.main, ["sdist", "--out", f"{root}/dist"])
    assert (done.exit_code, "The work tree has changes" in done.output) == (1, True)


def test_a_failed_part_leaves_the_folder_as_it_was(root: Path, monkeypatch) -> None:
    def sdist(_: Parts) -> list[Path]:
        return [root / "README.md"]

    def pure(_: Parts) -> list[Path]:
        return [Path(run("sh", "-c", "echo no room >&2; exit 3", folder=root))]

    monkeypatch.setattr(command, "PARTS", {"sdist": sdist, "pure": pure})
    done = CliRunner().invoke(command.main, ["--out", f"{root}/dist"])
    assert done.exit_code == 1
    assert "exit code 3:\n    no room" in done.output
    assert not (root / "dist").exists()


def test_a_pure_node_fails_the_trial_of_a_compiled_part(root: Path) -> None:
    said = (
        '{"command": "taskq-cluster 1.2.0", "node": "1.2.0", "build": "pure", "task": 42,'
        ' "workflow": [2, 4, "go"], "page": 200}'
    )
    parts = Parts(root, "1.2.0", root)
    parts._judge("wheel", "pure", said)
    with pytest.raises(ReleaseFailed, match="the trial of wheel gave"):
        parts._judge("wheel", "compiled", said)


@pytest.mark.parametrize(
    ("libraries", "licences"),
    [
        ([], ["leveldb", "snappy"]),
        (["leveldb", "snappy"], ["leveldb"]),
        (["leveldb", "snappy", "tcmalloc"], ["leveldb", "snappy"]),
    ],
)
def test_a_wheel_of_plyvel_that_lacks_a_library_or_a_licence_is_refused(
    tmp_path: Path, libraries: list[str], licences: list[str]
) -> None:
    wheel = tmp_path / "plyvel.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        for library in libraries:
            archive.writestr(f"plyvel.libs/lib{library}-0123abcd.so.1", "")
        for library in licences:
            archive.writestr(f"plyvel-1.5.1.dist-info/licenses/LICENSE.{library}", "")
    with pytest.raises(ReleaseFailed, match="must hold the libraries and licences"):
        check_licences(wheel)


def test_new_files_replace_those_of_the_run_before_and_no_others(tmp_path: Path) -> None:
    folder = tmp_path / "dist"
    for names in (["a.whl", "b.tgz"], ["a.whl"]):
        for name in names:
            (tmp_path / name).write_text(str(names))
        deliver([tmp_path / name for name in names], folder)
        (folder / "notes").touch()
    assert {path.name for path in folder.iterdir()} == {"a.whl", "notes", SUMS}
    assert subprocess.check_output(["sha256sum", "-c", SUMS], cwd=folder) == b"a.whl: OK\n"
