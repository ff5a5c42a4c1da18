"""Which pages the manual has, and in which order. `docs/README.md` is the one list of them.

There, each `##` heading is a tab of the site and each `###` heading a group in it. Each item of a
list starts with the link to one page, and the text of that link is the page's name in the menu.
All paths here are relative to the root of the repository.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from pathlib import Path
from typing import TypeAlias

ROOT = Path(__file__).parents[2]
INDEX = "docs/README.md"
FOLDERS = ("bench", "chaos", "cluster", "deploy", "docs", "examples", "taskq", "tests")
# Made by tools and runs, and not part of the repository.
GENERATED = {"__pycache__", "node_modules", "reports", "data", "mails"}

# The search multiplies a page's score by the weight of its path, or else by that of its tab.
PATH_WEIGHTS = {
    "CHANGELOG.md": 0.4,
    "docs/reference/protocol/": 0.4,
    "docs/operations/upgrading-from-": 0.5,
    "docs/reference/api/": 0.7,
    "docs/reference/rest": 0.7,
    "docs/reference/grpc": 0.7,
    "docs/guides/rest": 0.85,
    "docs/guides/grpc": 0.85,
    "docs/guides/from-rq": 0.85,
    "docs/guides/agents": 0.85,
    "docs/guides/langgraph": 0.75,
    "docs/guides/openai-agents": 0.75,
    "docs/guides/celery": 0.9,
    "docs/reference/agents": 0.7,
    "docs/reference/celery": 0.75,
    "docs/reference/glossary": 0.7,
    "SECURITY.md": 0.8,
    "deploy/": 0.8,
    "examples/": 0.8,
}
TAB_WEIGHTS = {"Operations": 0.9, "Reference": 0.85, "Internals": 0.4}

# The form of `nav` in MkDocs: each entry has one name, for a path or for further entries.
Menu: TypeAlias = "list[dict[str, str | Menu]]"


def menu(index: str) -> Menu:
    """The tabs, groups and pages that the text of the index lists."""
    tabs: Menu = []
    tab = group = tabs
    for line in index.splitlines():
        if line.startswith("## "):
            tab = group = []
            tabs.append({line[3:]: tab})
        elif line.startswith("### "):
            group = []
            tab.append({line[4:]: group})
        elif item := re.match(r"- \[(.+?)\]\((.+?)\)", line):
            group.append({item[1].replace("`", ""): resolve(INDEX, item[2])})
    return tabs


def listed(entries: Menu) -> Iterator[str]:
    """The pages of a menu, in order."""
    for entry in entries:
        for value in entry.values():
            yield from [value] if isinstance(value, str) else listed(value)


def search_weight(page: str, tab: str) -> float:
    """Returns the weight of a page in the search, where a guide has 1."""
    for prefix, weight in PATH_WEIGHTS.items():
        if page.startswith(prefix):
            return weight
    return TAB_WEIGHTS.get(tab, 1)


def resolve(page: str, link: str) -> str:
    """The path that a relative link on a page leads to."""
    return posixpath.normpath(posixpath.join(posixpath.dirname(page), link))


def files_in(folder: str, root: Path = ROOT) -> list[str]:
    """The files of the repository in a folder and below it."""
    found = []
    for path in sorted((root / folder).iterdir()):
        if not path.name.startswith(".") and path.name not in GENERATED:
            name = f"{folder}/{path.name}"
            found += files_in(name, root) if path.is_dir() else [name]
    return found


def pages(root: Path = ROOT) -> list[str]:
    """All Markdown files of the repository."""
    below = [name for top in FOLDERS if (root / top).is_dir() for name in files_in(top, root)]
    on_top = sorted(path.name for path in root.glob("*.md"))
    return on_top + [name for name in below if name.endswith(".md")]


def problems(root: Path = ROOT) -> list[str]:
    """Where the index and the files disagree, one sentence each."""
    named = list(listed(menu((root / INDEX).read_text("utf-8"))))
    present = pages(root)
    twice = sorted({page for page in named if named.count(page) > 1})
    return [
        *(f"{page} is not listed in {INDEX}" for page in present if page not in [*named, INDEX]),
        *(f"{INDEX} lists {page}, which is not a page" for page in named if page not in present),
        *(f"{INDEX} lists {page} twice" for page in twice),
    ]
