"""An environment that satisfied the last release satisfies the present code."""

import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from chaos.live.released import RELEASES, ROOT, NoHistory

# The bounds that were raised for security, each with the last version that has the vulnerability.
VULNERABLE = {("broker", "h11"): "0.15.0"}  # CVE-2025-43859


def requirements_of(root: Path) -> dict[tuple[str, str], Requirement]:
    """What users install, by extra and name."""
    project = tomllib.loads((root / "pyproject.toml").read_text("utf-8"))["project"]
    extras = {"": project["dependencies"], **project["optional-dependencies"]}
    extras.pop("dev", None)
    return {
        (extra, requirement.name): requirement
        for extra, lines in extras.items()
        for requirement in map(Requirement, lines)
    }


def test_no_lower_bound_is_raised(tmp_path: Path) -> None:
    last_release = list(RELEASES.values())[-1]
    try:
        released = requirements_of(last_release.extract(tmp_path, "pyproject.toml"))
    except NoHistory as error:
        pytest.skip(str(error))
    present = requirements_of(ROOT)
    shared = released.keys() & present.keys()
    assert ("broker", "starlette") in shared
    for key in shared - VULNERABLE.keys():
        for rule in released[key].specifier:
            if rule.operator == ">=":
                assert present[key].specifier.contains(rule.version), present[key]


@pytest.mark.parametrize(("key", "version"), VULNERABLE.items())
def test_a_vulnerable_version_is_excluded(key: tuple[str, str], version: str) -> None:
    requirement = requirements_of(ROOT)[key]
    assert not requirement.specifier.contains(version)
