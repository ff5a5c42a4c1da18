"""What pyproject.toml, the constraints and the hooks promise to each other."""

import re
import tomllib
from pathlib import Path

import pytest
import yaml
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
PROJECT = PYPROJECT["project"]
EXTRAS = PROJECT["optional-dependencies"]
MAKEFILE = (ROOT / "Makefile").read_text("utf-8")


def pinned() -> dict[str, str]:
    lines = (ROOT / "constraints.txt").read_text("utf-8").splitlines()
    pairs = [
        line.partition(";")[0].split("==") for line in lines if line and not line.startswith("#")
    ]
    return {canonicalize_name(name): version for name, version in pairs}


def test_the_foundations_are_pinned_exactly() -> None:
    pins = {line.partition(";")[0] for line in EXTRAS["broker"]}
    assert {"plyvel==1.5.1", "plyvel-next==2.1.2", "pysyncobj==0.3.17"} <= pins


@pytest.mark.parametrize(("python", "binding"), [("3.14", "plyvel-next"), ("3.15", "plyvel")])
def test_each_python_gets_one_binding_of_leveldb(python, binding) -> None:
    bindings = [Requirement(line) for line in EXTRAS["broker"] if line.startswith("plyvel")]
    environment = {"python_version": python}
    chosen = [candidate for candidate in bindings if candidate.marker.evaluate(environment)]
    assert [requirement.name for requirement in chosen] == [binding]


def test_the_hashes_are_for_the_bindings_that_a_node_needs() -> None:
    text = (ROOT / "deploy/leveldb.txt").read_text("utf-8")
    hashed = re.findall(r"^(plyvel.*) \\\n +--hash=sha256:", text, re.MULTILINE)
    assert hashed == [line for line in EXTRAS["broker"] if line.startswith("plyvel")]


def test_only_the_foundations_have_an_upper_bound() -> None:
    """A bound on any other package could conflict with the version that an application uses."""
    bounded = set()
    for lines in (PROJECT["dependencies"], *EXTRAS.values()):
        for requirement in map(Requirement, lines):
            if any(rule.operator not in (">=", ">", "!=") for rule in requirement.specifier):
                bounded.add(requirement.name)
    assert bounded == {"plyvel", "plyvel-next", "pysyncobj"}


def test_the_base_install_needs_nothing_of_a_node() -> None:
    base = {Requirement(line).name for line in PROJECT["dependencies"]}
    assert base == {"click", "cronsim", "msgpack", "rich", "tzdata"}


def test_python_has_no_upper_bound() -> None:
    assert PROJECT["requires-python"] == ">=3.14"


def test_every_requirement_has_a_known_good_version_that_fits() -> None:
    lines = [*PROJECT["dependencies"], *(line for extra in EXTRAS.values() for line in extra)]
    lines += PYPROJECT["dependency-groups"]["site"]
    versions = pinned()
    for requirement in map(Requirement, lines):
        version = versions[canonicalize_name(requirement.name)]
        if not requirement.marker or requirement.marker.evaluate({"sys_platform": "linux"}):
            assert requirement.specifier.contains(version), requirement


def test_hooks_run_what_make_check_runs() -> None:
    hooks = yaml.safe_load((ROOT / ".pre-commit-config.yaml").read_text("utf-8"))
    (repository,) = hooks["repos"]
    assert repository["repo"] == "local", "hooks must not fetch anything"
    recipes = [MAKEFILE.partition(f"\n{one}:")[2].partition("\n\n")[0] for one in ("lint", "check")]
    recipe = "\n".join(recipes).replace("$(BIN)", ".venv/bin")
    steps = re.findall(r"^\t@(\S+/bin/.*?)(?: \|\| \\)?$", recipe, re.MULTILINE)
    assert [hook["entry"] for hook in repository["hooks"]] == steps
    assert len(steps) == 6


def targets_of(script: str) -> list[str]:
    """Returns the words after `make` in the steps of a CI script."""
    text = (ROOT / script).read_text("utf-8")
    step = r"^ *(?:beside )?step (?:when_idle )?make (.*)"
    return " ".join(re.findall(step, text, re.MULTILINE)).split()


def test_ci_runs_the_commands_that_people_run() -> None:
    targets = targets_of(".ci/run")
    (long_passes,) = re.findall(r"^LONG_PASSES := (.*)", MAKEFILE, re.MULTILINE)
    assert targets[0] == "test", "it must run before `make setup` adds packages"
    assert {"lint", "site", "sim", "chaos", "kubernetes"} <= set(targets)
    assert {"test-integration", "test-containers"} <= set(targets)
    assert {"compiled-units", "compiled-clients", *long_passes.split()} - set(targets) == {
        "long-slowest"
    }
    assert "long-slowest" in targets_of(".ci/full")


def test_the_two_ci_scripts_leave_out_only_the_tests_before_a_release() -> None:
    run_in_parts = {"test-compiled", "test-long"}
    targets = {*targets_of(".ci/run"), *targets_of(".ci/full"), *run_in_parts}
    left_out = set(re.findall(r"^(test-[\w-]+):", MAKEFILE, re.MULTILINE)) - targets
    assert left_out == {"test-properties", "test-thorough", "test-fuzz"}


def test_github_runs_the_full_script_on_a_schedule_and_before_it_publishes() -> None:
    full = yaml.load((ROOT / ".github/workflows/full.yml").read_text("utf-8"), yaml.BaseLoader)
    release = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text("utf-8"))
    assert {"schedule", "workflow_call"} <= set(full["on"])
    assert any(".ci/full" in step.get("run", "") for step in full["jobs"]["full"]["steps"])
    assert release["jobs"]["full"]["uses"] == "./.github/workflows/full.yml"
    assert "full" in release["jobs"]["publish"]["needs"]


def test_github_lints_and_tests_pushes_and_pull_requests() -> None:
    workflow = yaml.load((ROOT / ".github/workflows/test.yml").read_text("utf-8"), yaml.BaseLoader)
    assert set(workflow["on"]) == {"push", "pull_request"}
    assert workflow["jobs"]["make"]["strategy"]["matrix"]["target"] == ["lint", "test"]


def test_the_full_set_up_includes_that_of_make_test() -> None:
    everything = {Requirement(line).name for line in (*EXTRAS["dev"], *EXTRAS["examples"])}
    assert {Requirement(line).name for line in PYPROJECT["dependency-groups"]["test"]} <= everything


def test_types_are_shipped() -> None:
    assert (ROOT / "taskq/py.typed").exists()
    assert (ROOT / "cluster/py.typed").exists()


def test_the_page_lists_every_extra() -> None:
    page = (ROOT / "docs/installation.md").read_text("utf-8")
    table = page.partition("\n## Extras\n")[2].partition("\n## ")[0]
    assert sorted(re.findall(r"^\| `([\w-]+)` \|", table, re.MULTILINE)) == sorted(EXTRAS)
