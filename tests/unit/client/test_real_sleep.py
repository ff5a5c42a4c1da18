"""Code that may run in the process of a user's tests never uses the sleeps that tests patch."""

import ast
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
MODULES = ("time", "asyncio")


def patchable_sleeps(source: str) -> list[int]:
    """The lines that read `time.sleep` or `asyncio.sleep`, under any name."""
    nodes = list(ast.walk(ast.parse(source)))
    module_names = set(MODULES)
    for node in nodes:
        if isinstance(node, ast.alias) and node.name in MODULES and node.asname:
            module_names.add(node.asname)
    lines = []
    for node in nodes:
        if isinstance(node, ast.Attribute) and node.attr == "sleep":
            if ast.unparse(node.value) in module_names:
                lines.append(node.lineno)
        elif isinstance(node, ast.ImportFrom) and node.module in MODULES:
            lines += [node.lineno for imported in node.names if imported.name == "sleep"]
    return lines


def test_only_the_command_line_uses_sleeps_that_tests_patch() -> None:
    paths = sorted((ROOT / "taskq").rglob("*.py"))
    assert paths
    found = []
    for path in paths:
        source = path.read_text("utf-8")
        if "sleep" in source and not path.is_relative_to(ROOT / "taskq/cli"):
            found += [f"{path.relative_to(ROOT)}:{line}" for line in patchable_sleeps(source)]
    assert found == [], "use real_sleep or real_sleep_async of taskq/client/runtime/real_sleep.py"


@pytest.mark.parametrize(
    "source",
    [
        "time.sleep(1)",
        "def wait(sleep=asyncio.sleep): ...",
        "from time import monotonic, sleep",
        "from asyncio import sleep as pause",
        "import time as clock; clock.sleep(1)",
    ],
)
def test_each_spelling_is_found(source: str) -> None:
    assert patchable_sleeps(source) == [1]
