"""Checks that the sources agree on the version, and are ready to be released under it."""

import re
import tomllib
from collections.abc import Iterator
from datetime import date
from pathlib import Path

import yaml

CHART = "deploy/k8s/chart"
OPENING_SECTIONS = ["Highlights", "What you must do"]
# The package index has no wheel of LevelDB's binding for this Python, so a release brings its own.
PLYVEL_PYTHON = "3.15"
# The name of a wheel or an sdist, a requirement, the output of `taskq --version`, an image's tag.
_MENTION = re.compile(
    r"(?:taskq_cluster-|taskq-cluster(?: |\S*==)|/taskq:|\b(?:newTag|tag): )"
    r"(\d+\.\d+\.\d+(?:\.dev\d+)?)"
)
_MENTIONING = (
    "README.md",
    "docs/**/*.md",
    "examples/**/*.md",
    "deploy/**/*.md",
    "deploy/**/*.yaml",
)


def version_of(root: Path) -> str:
    """The version in pyproject.toml."""
    return str(tomllib.loads((root / "pyproject.toml").read_text("utf-8"))["project"]["version"])


def pythons_of(root: Path) -> list[str]:
    """The versions of Python that get a compiled wheel, such as "3.14"."""
    supported = re.findall(r"Python :: (3\.\d+)", (root / "pyproject.toml").read_text("utf-8"))
    return [version for version in supported if version != PLYVEL_PYTHON]


def problems_of(root: Path) -> list[str]:
    """Everything that keeps the sources at `root` from being released, a sentence each.

    A development version is built only to be tried, so it needs no date and no frozen formats.
    """
    version = version_of(root)
    if re.fullmatch(r"\d+\.\d+\.\d+\.dev\d+", version):
        return []
    if not re.fullmatch(r"\d+\.\d+\.\d+", version):
        return [f"pyproject.toml: {version} is not the version of a release, such as 1.2.3"]
    checks = (_chart, _mentions, _changelog, _formats)
    return [problem for check in checks for problem in check(root, version)]


def _chart(root: Path, version: str) -> Iterator[str]:
    chart = yaml.safe_load((root / CHART / "Chart.yaml").read_text("utf-8"))
    for key in ("version", "appVersion"):
        if chart[key] != version:
            yield f"{CHART}/Chart.yaml: {key} is {chart[key]}, not {version}"


def _mentions(root: Path, version: str) -> Iterator[str]:
    for path in sorted(path for pattern in _MENTIONING for path in root.glob(pattern)):
        if path.name.startswith("upgrad"):  # these pages show other versions on purpose
            continue
        for number, line in enumerate(path.read_text("utf-8").splitlines(), 1):
            for other in sorted(set(_MENTION.findall(line)) - {version}):
                yield f"{path.relative_to(root)}:{number}: names {other}, not {version}"


def _changelog(root: Path, version: str) -> Iterator[str]:
    newest = (root / "CHANGELOG.md").read_text("utf-8").partition("\n## ")[2].partition("\n## ")[0]
    title = newest.partition("\n")[0]
    dated = re.fullmatch(rf"{re.escape(version)} \((\d{{4}}-\d\d-\d\d)\)", title)
    if dated is None or not _is_date(dated[1]):
        yield f'CHANGELOG.md: the first entry is "{title}", not "{version} (YYYY-MM-DD)"'
    sections = re.findall(r"^### (.*)", newest, re.MULTILINE)
    if sections[: len(OPENING_SECTIONS)] != OPENING_SECTIONS:
        yield f"CHANGELOG.md: the entry must open with {', '.join(OPENING_SECTIONS)}, in that order"


def _is_date(text: str) -> bool:
    try:
        date.fromisoformat(text)
    except ValueError:
        return False
    return True


def _formats(root: Path, version: str) -> Iterator[str]:
    if not (root / "tests/formats" / version / "expected.json").exists():
        yield f"tests/formats/{version} is missing: run `python -m tests.formats.make`"
