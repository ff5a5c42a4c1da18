"""The pages for contributors name code and tests; each of them exists."""

import ast
import re
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PAGES = ["cluster/DESIGN.md", "DESIGN.md", "CONTRIBUTING.md"]
PAGES += [f"docs/internals/{name}.md" for name in ("client", "node", "features")]
NAMED = re.compile(r"`((?:cluster|taskq|tests|docs|chaos)/[\w./]+(?:::[\w.]+)?)`")


@cache
def names_in(source: str) -> set[str]:
    """Functions, classes and `Class.method`s of a module."""
    names = set()
    for node in ast.parse(source).body:
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)):
            names.add(node.name)
        if isinstance(node, ast.ClassDef):
            methods = (ast.FunctionDef, ast.AsyncFunctionDef)
            names |= {f"{node.name}.{one.name}" for one in node.body if isinstance(one, methods)}
    return names


def is_there(named: str) -> bool:
    path, _, name = named.partition("::")
    file = ROOT / path
    return file.exists() and (not name or name in names_in(file.read_text("utf-8")))


@pytest.mark.lengthy
@pytest.mark.parametrize("page", PAGES)
def test_what_a_page_names_exists(page: str) -> None:
    named = sorted(set(NAMED.findall((ROOT / page).read_text("utf-8"))))
    assert named
    assert [one for one in named if not is_there(one)] == []
